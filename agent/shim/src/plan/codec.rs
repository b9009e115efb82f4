//! The binary encoding of a launch plan's steps: a tag byte, and then the step's fields in the order given by the
//! `steps!` table below.

use std::ffi::CStr;

use super::Step;
use super::read::Reader;

/// A field of a step.
trait Field<'a>: Sized {
    fn write(self, bytes: &mut Vec<u8>);

    fn read(reader: &mut Reader<'a>) -> Option<Self>;
}

macro_rules! integer_fields {
    ($($integer:ty),*) => {$(
        impl Field<'_> for $integer {
            fn write(self, bytes: &mut Vec<u8>) {
                bytes.extend(self.to_le_bytes());
            }

            fn read(reader: &mut Reader<'_>) -> Option<Self> {
                reader.take(size_of::<Self>())?.try_into().ok().map(Self::from_le_bytes)
            }
        }
    )*};
}

integer_fields!(u16, u32, u64);

impl Field<'_> for bool {
    fn write(self, bytes: &mut Vec<u8>) {
        u32::from(self).write(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(reader.u32()? != 0)
    }
}

impl<'a> Field<'a> for &'a [u8] {
    fn write(self, bytes: &mut Vec<u8>) {
        (self.len() as u32).write(bytes);
        bytes.extend(self);
    }

    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let length = reader.u32()?;
        reader.take(length as usize)
    }
}

impl<'a> Field<'a> for &'a CStr {
    fn write(self, bytes: &mut Vec<u8>) {
        self.to_bytes().write(bytes);
        bytes.push(0);
    }

    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        reader.text()
    }
}

/// Generates the encoder and the decoder from one table, so that they cannot disagree.
macro_rules! steps {
    ($($tag:literal => $variant:ident $(($value:ident))? $({ $($field:ident),* })?;)*) => {
        pub(super) fn write_step(step: &Step<'_>, bytes: &mut Vec<u8>) {
            match *step {$(
                Step::$variant $(($value))? $({ $($field),* })? => {
                    bytes.push($tag);
                    $(Field::write($value, bytes);)?
                    $($(Field::write($field, bytes);)*)?
                }
            )*}
        }

        pub(super) fn read_step<'a>(reader: &mut Reader<'a>) -> Option<Step<'a>> {
            match reader.take(1)?[0] {
                $($tag => {
                    $(let $value = Field::read(reader)?;)?
                    $($(let $field = Field::read(reader)?;)*)?
                    Some(Step::$variant $(($value))? $({ $($field),* })?)
                })*
                _ => None,
            }
        }
    };
}

steps! {
    1 => JoinCgroup(path);
    2 => Mount { source, target, kind, data, flags };
    3 => ReadOnly(path);
    4 => Directory { path, mode };
    5 => Device { path, mode, major, minor };
    6 => Symlink { text, path };
    7 => CloneMount(path);
    8 => AttachMount(path);
    9 => BoundCapabilities(mask);
    10 => NoNewPrivileges;
    11 => Credentials { uid, gid, groups };
    12 => WorkingDirectory(path);
    13 => Stdio { path, descriptor };
    14 => ResourceLimit { resource, soft, hard };
    15 => AttachShared(path);
    16 => Capabilities(mask);
    17 => WriteFile { path, text };
    18 => CreateRuleset { files, scoped };
    19 => AllowPath { path, files };
    20 => EnforceRuleset;
    21 => InstallSeccomp(filter);
    30 => JoinContainer(namespaces);
    31 => Stream(descriptor);
    32 => Terminal;
    33 => Console { log, columns, rows };
    34 => JoinNetwork(path);
    35 => Detach(path);
    36 => CreateCgroupNamespace;
    40 => CloneMountBeneath { root, path, slot, resolve };
    41 => AttachBeneath { root, path, slot, read_only, id_mapped, resolve };
    42 => ChangeRoot(path);
    43 => OpenUserNamespace(path);
    44 => JoinUserNamespace;
    45 => AllowExecution(slot);
    50 => DenyExecution(slot);
    51 => ChangeOwner { path, uid, gid };
    52 => EnterRoot(path);
    53 => Pause;
}
