//! Whether the files of a data directory may be replaced or deleted.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;

use sampan_upgrade::{Directory, control};

use sampan_base::error::{CommandError, WithContext};

/// Refuses to change the files of a running server.
pub fn check_stopped(data_dir: &Path) -> Result<(), CommandError> {
    let lock = match File::options().read(true).write(true).open(data_dir.join("db/lock")) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            return Err(error)
                .with_context(|| format!("failed to open the lock file in {}", data_dir.display()));
        }
    };
    match lock.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(CommandError::new(format!(
            "a server is running with the data directory {}; stop it first",
            data_dir.display()
        ))),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("failed to lock the data directory {}", data_dir.display()))
        }
    }
}

/// The same for an agent too, which has no database.
pub fn check_unused(data_dir: &Path) -> Result<(), CommandError> {
    if control::is_running(&Directory::new(data_dir)) {
        return Err(CommandError::new(format!(
            "a server or agent uses {}; stop it first",
            data_dir.display()
        )));
    }
    check_stopped(data_dir)
}
