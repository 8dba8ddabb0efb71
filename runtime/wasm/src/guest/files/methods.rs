//! The methods of descriptors that WASI 0.2 and 0.3 have in common. Their bindings have types of the same names, so one macro
//! defines them for both.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use crate::fs::FileId;

/// Defines a method. The statements before the semicolon take what it needs from the guest; the rest may wait.
macro_rules! method {
    ($instance:ident, $name:literal, |$this:ident $(, $argument:tt: $type:ty)*| $body:expr) => {
        method!($instance, $name, |$this $(, $argument: $type)*| with guest {}; $body)
    };
    ($instance:ident, $name:literal, |$this:ident $(, $argument:tt: $type:ty)*| with $guest:ident { $($taken:stmt;)* }; $body:expr) => {
        define_method($instance, $name, |$guest: &mut Guest, ($this, $($argument,)*): (Receiver, $($type,)*)| {
            let $this = $guest.descriptor(&$this)?;
            $($taken)*
            Ok(async move { $body })
        })?
    };
}
pub(super) use method;

/// Defines the conversions and the common methods. The module has `define_method`, `file_type`, `instant` and `timestamp`.
macro_rules! for_version {
    () => {
        /// wasmtime reports some errors as `io` that programs must tell apart.
        pub(super) fn code(error: &io::Error) -> ErrorCode {
            match Errno::from_io_error(error) {
                Some(Errno::XDEV) => ErrorCode::CrossDevice,
                Some(Errno::ROFS) => ErrorCode::ReadOnly,
                Some(Errno::DQUOT) => ErrorCode::Quota,
                Some(Errno::NXIO) => ErrorCode::NoSuchDevice,
                Some(Errno::NODEV) => ErrorCode::NoDevice,
                Some(Errno::TXTBSY) => ErrorCode::TextFileBusy,
                _ => error.into(),
            }
        }

        type Open = (Receiver, types::PathFlags, String, types::OpenFlags, types::DescriptorFlags);

        fn open_flags(lookup: types::PathFlags, open: types::OpenFlags, access: types::DescriptorFlags) -> OpenFlags {
            use types::DescriptorFlags as Access;
            OpenFlags {
                read: access.contains(Access::READ),
                write: access.contains(Access::WRITE),
                create: open.contains(types::OpenFlags::CREATE),
                exclusive: open.contains(types::OpenFlags::EXCLUSIVE),
                truncate: open.contains(types::OpenFlags::TRUNCATE),
                directory: open.contains(types::OpenFlags::DIRECTORY),
                follow: lookup.contains(types::PathFlags::SYMLINK_FOLLOW),
                sync: access.intersects(Access::FILE_INTEGRITY_SYNC | Access::DATA_INTEGRITY_SYNC),
            }
        }

        fn access_flags(descriptor: &Descriptor) -> types::DescriptorFlags {
            use types::DescriptorFlags as Access;
            let write = if descriptor.is(FileKind::Directory) { Access::MUTATE_DIRECTORY } else { Access::WRITE };
            let flags = descriptor.flags;
            let all = [(flags.reads(), Access::READ), (flags.writes(), write), (flags.sync, Access::FILE_INTEGRITY_SYNC)];
            all.into_iter().filter(|(is_set, _)| *is_set).fold(Access::empty(), |all, (_, flag)| all | flag)
        }

        fn last_link(lookup: types::PathFlags) -> LastLink {
            LastLink::following(lookup.contains(types::PathFlags::SYMLINK_FOLLOW))
        }

        fn times(accessed: types::NewTimestamp, modified: types::NewTimestamp) -> io::Result<Times> {
            let convert = |time| match time {
                types::NewTimestamp::NoChange => Ok(NewTime::Unchanged),
                types::NewTimestamp::Now => Ok(NewTime::Now),
                types::NewTimestamp::Timestamp(time) => timestamp(time).map(NewTime::At),
            };
            Ok(Times { accessed: convert(accessed)?, modified: convert(modified)? })
        }

        fn describe(metadata: Metadata) -> types::DescriptorStat {
            types::DescriptorStat {
                type_: file_type(metadata.kind),
                link_count: metadata.links,
                size: metadata.size,
                data_access_timestamp: instant(metadata.accessed),
                data_modification_timestamp: instant(metadata.modified),
                status_change_timestamp: instant(metadata.changed),
            }
        }

        fn hash(id: FileId) -> types::MetadataHashValue {
            types::MetadataHashValue { lower: super::methods::inode(id), upper: id.1 }
        }

        fn directory_entry(listed: Listed) -> io::Result<types::DirectoryEntry> {
            let name = listed.name.into_string().map_err(|_| Errno::ILSEQ)?;
            Ok(types::DirectoryEntry { type_: file_type(listed.kind), name })
        }

        fn define_metadata(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
            use types::{Advice, NewTimestamp as Time, PathFlags};
            method!(instance, "advise", |this, _: u64, _: u64, _: Advice| this.advise());
            method!(instance, "get-flags", |this| Ok(access_flags(&this)));
            method!(instance, "get-type", |this| this.kind().await.map(file_type));
            method!(instance, "stat", |this| this.stat().await.map(describe));
            method!(instance, "stat-at", |this, lookup: PathFlags, path: String| {
                this.directory()?.stat_at(relative(path)?, last_link(lookup)).await.map(describe)
            });
            method!(instance, "metadata-hash", |this| Ok(hash(this.id())));
            method!(instance, "metadata-hash-at", |this, lookup: PathFlags, path: String| {
                Ok(hash(this.directory()?.stat_at(relative(path)?, last_link(lookup)).await?.id))
            });
            method!(instance, "readlink-at", |this, path: String| {
                let content = this.directory()?.read_link(relative(path)?).await?;
                Ok(content.into_string().map_err(|_| Errno::ILSEQ)?)
            });
            method!(instance, "set-times", |this, accessed: Time, modified: Time| {
                this.set_times(times(accessed, modified)?).await
            });
            method!(instance, "set-times-at", |this, lookup: PathFlags, path: String, accessed: Time, modified: Time| {
                let path = relative(path)?;
                let times = times(accessed, modified)?;
                this.directory()?.run(move |parent| parent.set_times_at(&path, last_link(lookup), times)).await
            });
            method!(instance, "set-size", |this, size: u64| this.resize(size).await);
            method!(instance, "sync", |this| with guest { guest.files.synced = Some(this.id()); }; this.sync().await);
            method!(instance, "sync-data", |this| with guest { guest.files.synced = Some(this.id()); }; this.sync_data().await);
            Ok(())
        }

        fn define_names(instance: &mut LinkerInstance<'_, Slot>) -> wasmtime::Result<()> {
            method!(instance, "create-directory-at", |this, path: String| with guest {
                let locks = guest.files.locks.clone();
                let open = DotLocks::candidates(path.as_ref(), guest.open_handles());
            }; this.directory()?.run(move |parent| locks.create_directory(parent, &relative(path)?, &open)).await);
            method!(instance, "remove-directory-at", |this, path: String| with guest {
                let locks = guest.files.locks.clone();
            }; this.directory()?.run(move |parent| locks.remove_directory(parent, &relative(path)?)).await);
            method!(instance, "unlink-file-at", |this, path: String| {
                this.directory()?.run(move |parent| parent.remove_file(&relative(path)?)).await
            });
            method!(instance, "symlink-at", |this, content: String, path: String| {
                this.directory()?.run(move |parent| parent.symlink(content.as_ref(), &relative(path)?)).await
            });
            method!(instance, "link-at", |this, lookup: types::PathFlags, path: String, to: Receiver, new: String| with guest {
                let to = guest.descriptor(&to)?;
            }; {
                let path = relative(path)?;
                let new = relative(new)?;
                this.directory()?.run(move |parent| parent.link(&path, last_link(lookup), to.directory()?, &new)).await
            });
            // The adapter that most components have inside refuses to sync a directory. A guest that syncs a file and then
            // renames it wants to keep the new name, so the node syncs the directories for it.
            method!(instance, "rename-at", |this, path: String, to: Receiver, new: String| with guest {
                let to = guest.descriptor(&to)?;
                let synced = guest.files.synced;
            }; {
                let path = relative(path)?;
                let new = relative(new)?;
                this.directory()?.run(move |parent| parent.rename_durably(&path, to.directory()?, &new, synced)).await
            });
            Ok(())
        }
    };
}
pub(super) use for_version;

/// A number for a file that differs from those of other devices too: components are told no device.
pub(crate) fn inode(id: FileId) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(id)
}
