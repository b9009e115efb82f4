#!/bin/sh
# The steps of the action `recover`. The argument names one of the functions.
set -eu
cd "$MESOS_SANDBOX"
# shellcheck source-path=SCRIPTDIR
. ./http.sh

# In a name directory, this file lets an interrupted recovery continue.
recovering=recovering

# In the Secondary NameNode: prints its address, the checksum file of its last checkpoint, and the file VERSION.
describe_checkpoint() {
    set -- data/checkpoint/current/fsimage_*.md5
    shift $(($# - 1))
    [ -e "$1" ] && [ -e data/checkpoint/current/VERSION ] || fail "the Secondary NameNode has no checkpoint"
    echo "the checkpoint was made at $(date -u -r "$1" +%FT%TZ)" >&2
    echo "$own_http"
    cat "$1" data/checkpoint/current/VERSION
}

import_checkpoint() {
    [ ! -e "data/name/$recovering" ] || return 0
    [ ! -e data/name ] || fail "the NameNode has a namespace, so there is nothing to recover"
    secondary=$(echo "$CHECKPOINT" | sed -n 1p)
    checksum=$(echo "$CHECKPOINT" | sed -n 2p)
    image=${checksum##*[ *]}
    transaction=$(echo "$image" | sed 's/fsimage_0*\(.\)/\1/')
    directory=data/importing/current
    rm -rf data/importing
    mkdir -p $directory
    request --max-time 3600 --output "$directory/$image" "http://$secondary/imagetransfer?getimage=1&txid=$transaction"
    echo "$checksum" >"$directory/$image.md5"
    (cd $directory && md5sum --check --quiet "$image.md5")
    echo "$CHECKPOINT" | sed 1,2d >$directory/VERSION
    echo "$transaction" >$directory/seen_txid
    skip_block_ids "$transaction" $directory
    touch "data/importing/$recovering"
    sync -f data/importing
    mv -T data/importing data/name
}

# The DataNodes have blocks that are newer than the checkpoint. A new block with the id of one of them could be taken
# for it, so this adds an edit that moves the counter beyond any earlier value.
# usage: skip_block_ids TRANSACTION DIRECTORY
skip_block_ids() {
    counter=$(date +%s)0000
    cat >skip.xml <<XML
<?xml version="1.0" encoding="UTF-8"?>
<EDITS><EDITS_VERSION>$(sed -n 's/^layoutVersion=//p' "$2/VERSION")</EDITS_VERSION>
<RECORD><OPCODE>OP_START_LOG_SEGMENT</OPCODE><DATA><TXID>$(($1 + 1))</TXID></DATA></RECORD>
<RECORD><OPCODE>OP_ALLOCATE_BLOCK_ID</OPCODE><DATA><TXID>$(($1 + 2))</TXID><BLOCK_ID>$counter</BLOCK_ID></DATA></RECORD>
<RECORD><OPCODE>OP_END_LOG_SEGMENT</OPCODE><DATA><TXID>$(($1 + 3))</TXID></DATA></RECORD>
</EDITS>
XML
    ./hdfs oev -p binary -i skip.xml -o "$2/$(printf edits_%019d-%019d $(($1 + 1)) $(($1 + 3)))"
}

# Files that were deleted after the checkpoint have no blocks, and would keep the NameNode in safe mode.
finish() {
    ./hdfs dfsadmin -safemode forceExit
    rm -f "data/name/$recovering"
    request --max-time 3600 "http://$own_http/fsck?ugi=hdfs&path=/" | grep -E '^/.*(MISSING|CORRUPT)|^The filesystem'
}

"$@"
