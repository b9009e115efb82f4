#!/bin/sh
# Installs Proffer from the tarball of a release.
#
# The braces make the shell read the whole script before it runs anything, so a cut download is a syntax error.
{
set -eu
umask 022

# packaging/release fills in the address of the release's files.
from=''
prefix=''

usage() {
    echo "usage: install.sh [--prefix DIRECTORY] [--from URL]

  --prefix DIRECTORY  Where to install: by default /usr/local for root, and ~/.local for other users
  --from URL          Directory with the tarballs and SHA256SUMS, such as a mirror or a local path"
}

die() {
    echo "install.sh: $*" >&2
    exit 1
}

# Quotes a word for a command that the user will paste.
quoted() {
    case $1 in
        *[!A-Za-z0-9_./-]*) printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")" ;;
        *) printf %s "$1" ;;
    esac
}

parse_arguments() {
    while [ $# -gt 0 ]; do
        case $1 in
            --from=* | --prefix=*)
                option=$1
                shift
                set -- "${option%%=*}" "${option#*=}" "$@"
                continue
                ;;
            --from) from=${2:?--from needs a URL} ;;
            --prefix) prefix=${2:?--prefix needs a directory} ;;
            -h | --help) usage; exit ;;
            *) usage >&2; die "unknown argument: $1" ;;
        esac
        shift 2
    done
    [ -n "$from" ] || die "this copy of the script has no download address. Pass --from URL"
    if [ "$(id -u)" = 0 ]; then
        prefix=${prefix:-/usr/local}
    else
        prefix=${prefix:-${HOME:?is not set. Pass --prefix DIRECTORY}/.local}
    fi
}

check_machine() {
    machine=$(uname -m)
    case "$(uname -s) $machine" in
        'Linux x86_64' | 'Linux aarch64') ;;
        *) die "there is no download for $(uname -s) on $machine, only for Linux on x86_64 and aarch64" ;;
    esac
    for program in curl tar gzip sha256sum find sed; do
        command -v "$program" >/dev/null || die "$program is not installed"
    done
    mkdir -p "$prefix" && [ -w "$prefix" ] || die "cannot write to $prefix. Pass another --prefix, or run as root"
    prefix=$(CDPATH='' cd "$prefix" && pwd)
    # The program and the units in /usr/local would hide those of every later package.
    if [ "$prefix" = /usr/local ] && [ -e /usr/bin/proffer ]; then
        die "a package has installed /usr/bin/proffer. Upgrade that package, or pass another --prefix"
    fi
    # Replacing the link would leave its target old, and the target may belong to another installation.
    if [ -L "$prefix/bin/proffer" ]; then
        die "$prefix/bin/proffer is a symbolic link. Remove it, or pass another --prefix"
    fi
}

download() {
    case $from in
        *://*) url=$(printf %s "${from%/}/$1" | sed 's/ /%20/g') ;;
        *)
            cp -- "$from/$1" "$work/$1" || die "failed to copy $from/$1. Nothing was installed"
            return
            ;;
    esac
    # A transfer that stalls for a minute fails, and a redirect may not leave HTTPS.
    curl --fail --silent --show-error --location --proto-redir =https --speed-time 60 \
        --output "$work/$1" --url "$url" || die "failed to download $url. Nothing was installed"
}

unpack_verified_tarball() {
    download SHA256SUMS
    entry=$(grep -E -m 1 "^[0-9a-f]{64}  proffer-[0-9A-Za-z.-]+-$machine-linux\.tar\.gz$" "$work/SHA256SUMS") ||
        die "SHA256SUMS of $from lists no tarball for $machine"
    tarball=${entry##* }
    echo "downloading $tarball"
    download "$tarball"
    [ "$(cd "$work" && sha256sum "$tarball")" = "$entry" ] ||
        die "$tarball does not match its checksum. Nothing was installed"

    mkdir "$work/files"
    (cd "$work/files" && tar -xzof "../$tarball" --strip-components 1) ||
        die "failed to unpack $tarball. Nothing was installed"
    version=$("$work/files/bin/proffer" --version) || die "the program does not run here. Nothing was installed"
    # The units name the program in /usr/local.
    [ "$prefix" = /usr/local ] || rm -r "${work:?}/files/lib"
}

# Every file is first copied beside its destination, so a full disk or a missing permission replaces nothing.
# A rename then replaces each one whole, also a program that is running.
install_files() {
    (cd "$work/files" && find . ! -type d) > "$work/list"
    while IFS= read -r file; do
        path=$prefix/${file#./}
        [ ! -d "$path" ] && mkdir -p "${path%/*}" && cp -P "$work/files/$file" "$path.new-$$" ||
            die "failed to write $path. Nothing was installed"
    done < "$work/list"
    while IFS= read -r file; do
        mv -f "$prefix/$file.new-$$" "$prefix/$file"
    done < "$work/list"
}

clean_up() {
    if [ -f "$work/list" ]; then
        while IFS= read -r file; do rm -f "$prefix/$file.new-$$" || true; done < "$work/list"
    fi
    rm -rf "$work"
}

register_units() {
    if command -v systemd-sysusers >/dev/null; then systemd-sysusers proffer.conf; fi
    if command -v systemd-tmpfiles >/dev/null; then systemd-tmpfiles --create proffer.conf; fi
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
}

# `proffer init` and `proffer join` copy the program from any other prefix, and the units run that copy.
report_other_copy() {
    copy=/usr/local/bin/proffer
    if [ -r "$copy" ] && [ "$(sha256sum < "$copy")" != "$(sha256sum < "$prefix/bin/proffer")" ]; then
        echo "$copy is another version, and the units of 'proffer init' and 'proffer join' run that copy"
        printf '%s\n' "to replace it, run as root: install $(quoted "$prefix/bin/proffer") $(quoted "$copy")"
        next_step="then repeat your 'proffer init' or 'proffer join', which updates the units, and restart them"
    fi
}

parse_arguments "$@"
check_machine
# /tmp may forbid running programs.
work=$(mktemp -d "$prefix/.proffer-install.XXXXXX")
trap clean_up EXIT
trap 'exit 1' HUP INT TERM

next_step="try it: $(quoted "$prefix/bin/proffer") demo"
if [ -e "$prefix/bin/proffer" ]; then
    next_step="running masters, agents and schedulers keep their version until you restart them"
fi
unpack_verified_tarball
install_files
if [ "$prefix" = /usr/local ] && [ "$(id -u)" = 0 ]; then register_units; fi

echo "installed $version in $prefix"
if [ "$(command -v proffer)" != "$prefix/bin/proffer" ]; then
    printf '%s\n' "put it on your PATH: export PATH=$(quoted "$prefix/bin"):\"\$PATH\""
fi
report_other_copy
printf '%s\n' "$next_step"
}
