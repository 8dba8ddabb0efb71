//! What differs by system: how memory, CPUs and the limits of the process are measured.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

/// Memory, in bytes. Both numbers are zero if the kernel reports nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// All memory.
    pub total: u64,
    /// Memory that is available without swapping. It includes the page cache, and so the code of running programs.
    pub available: u64,
}

sampan_util::by_system! {
    /// The memory that this process may use, and how much of it is available now.
    #[must_use]
    pub fn memory() -> Memory;

    /// The resident memory of a process that no file backs, in bytes; `None` as `pid` means this process.
    ///
    /// The portable side knows only by how much the peak of this process has grown since the first call, and reports zero
    /// for a `pid`.
    #[must_use]
    pub fn anonymous_memory(pid: Option<u32>) -> u64;

    /// The CPUs that this process may use, in thousandths of a core.
    #[must_use]
    pub fn cpu_millis() -> u64;

    /// How many memory maps this process may have.
    #[must_use]
    pub fn memory_maps() -> u64;

    /// Raises the machine's limit of memory maps, if it is low and this process has the permission.
    pub fn raise_memory_maps();

    /// Undoes [`raise_memory_maps`], unless another program has changed the limit since.
    ///
    /// # Errors
    /// When this process may not change the limit.
    pub fn restore_memory_maps() -> std::io::Result<()>;

    /// How many files this process may have open. Raises the soft limit first.
    #[must_use]
    pub fn open_files() -> u64;
}

/// The size of the address space that the kernel gives a process, in bytes.
pub(crate) fn address_space() -> u64 {
    // On Arm, macOS puts stacks into the first 8 GiB.
    if cfg!(target_os = "macos") {
        return 1 << 47;
    }
    // Linux puts them at the top of the address space.
    let on_stack = 0_u8;
    crate::limits::address_space_around(std::ptr::from_ref(&on_stack).addr() as u64)
}
