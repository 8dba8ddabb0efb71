//! What the data directory keeps: the generated certificate with its key, and the fingerprint of each server.
//!
//! What cannot be saved, as on a full volume, still counts for this run, is a problem, and is tried again.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use sampan_guest::mirrored;
use sampan_guest::problems::{Cause, Problem};
use sampan_telegraf::topic_level;

use super::{Certificate, Identity, parse_fingerprint};

const IDENTITY: &str = "client.pem";

pub struct Store {
    directory: PathBuf,
    identity: RefCell<Option<Rc<Identity>>>,
    /// By the names of their files.
    unsaved: RefCell<HashMap<String, Unsaved>>,
}

struct Unsaved {
    content: Vec<u8>,
    error: String,
}

/// What is known of a server from earlier connections.
#[derive(Clone, Debug, PartialEq)]
pub struct Pin {
    pub fingerprint: String,
    /// Whether the channel was signed. Otherwise the certificate has only served for the login.
    pub was_signed: bool,
}

impl Store {
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.into(), identity: RefCell::default(), unsaved: RefCell::default() }
    }

    /// The client's generated certificate and key. The first call ever generates them, which takes seconds.
    pub fn identity(&self) -> Result<Rc<Identity>, String> {
        if let Some(identity) = &*self.identity.borrow() {
            return Ok(identity.clone());
        }
        let identity = Rc::new(self.load_identity().map_err(|error| {
            let path = self.directory.join(IDENTITY);
            format!("the client's certificate in {} cannot be used: {error}; remove it and its copy for a new one", path.display())
        })?);
        self.identity.replace(Some(identity.clone()));
        Ok(identity)
    }

    fn load_identity(&self) -> Result<Identity, String> {
        let file = match self.read(IDENTITY)? {
            Some(file) => file,
            None => {
                log::info!("generating the client's key and certificate");
                let new = Identity::generate().map_err(|error| format!("failed to generate it: {error}"))?;
                // A command in the same container may have been quicker, and both must use the same one.
                self.read(IDENTITY)?.unwrap_or(new.into_bytes())
            }
        };
        let certificate = Certificate::parse_file(&file)?.into_iter().next().ok_or("it is empty")?;
        log::info!("the client's certificate has the SHA-256 fingerprint {}", certificate.fingerprint());
        let identity = Identity::new(certificate, &file)?;
        // This also repairs a damaged copy.
        self.write(IDENTITY, file);
        Ok(identity)
    }

    /// What is known of the server at `host:port`.
    pub fn pin(&self, server: &str) -> Result<Option<Pin>, String> {
        let name = pin_name(server);
        let Some(file) = self.read(&name).map_err(|error| format!("failed to read {name}: {error}"))? else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&file);
        let (fingerprint, channel) = text.split_once(' ').unwrap_or_default();
        let fingerprint = parse_fingerprint(fingerprint).ok_or_else(|| format!("{name} is damaged"))?;
        Ok(Some(Pin { fingerprint, was_signed: channel.trim() != "unsigned" }))
    }

    pub fn set_pin(&self, server: &str, mut pin: Pin) {
        match self.pin(server) {
            // Another input may use the same server without security.
            Ok(Some(known)) if known.fingerprint == pin.fingerprint => pin.was_signed |= known.was_signed,
            _ => log::info!("{server} has a certificate with the SHA-256 fingerprint {}", pin.fingerprint),
        }
        let channel = if pin.was_signed { "signed" } else { "unsigned" };
        self.write(&pin_name(server), format!("{} {channel}\n", pin.fingerprint).into_bytes());
    }

    /// Tries again to save what could not be saved, and names what is left.
    pub fn retry(&self) -> Option<Problem> {
        for (name, Unsaved { content, .. }) in self.unsaved.take() {
            self.write(&name, content);
        }
        let unsaved = self.unsaved.borrow();
        let (name, Unsaved { error, .. }) = unsaved.iter().min_by_key(|(name, _)| *name)?;
        let path = self.directory.join(name);
        let message = format!(
            "failed to save {}, so a restart forgets it: {error}; enlarge the volume",
            path.display()
        );
        Some(Problem::new("StorageFull", Cause::Other, message))
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        if let Some(unsaved) = self.unsaved.borrow().get(name) {
            return Ok(Some(unsaved.content.clone()));
        }
        mirrored::read(&self.directory.join(name)).map_err(|error| error.to_string())
    }

    fn write(&self, name: &str, content: Vec<u8>) {
        let mut unsaved = self.unsaved.borrow_mut();
        match mirrored::write(&self.directory.join(name), &content) {
            Ok(()) => unsaved.remove(name),
            Err(error) => unsaved.insert(name.into(), Unsaved { content, error: error.to_string() }),
        };
    }
}

fn pin_name(server: &str) -> String {
    // Not every file system takes colons.
    format!("server-{}.pin", topic_level(server).replace(':', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pin(digit: &str, was_signed: bool) -> Pin {
        Pin { fingerprint: digit.repeat(64), was_signed }
    }

    #[test]
    fn a_pin_outlasts_a_restart_and_remembers_that_the_server_has_signed() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::new(directory.path());
        store.set_pin("plc:4840", pin("a", true));
        store.set_pin("plc:4840", pin("a", false));
        let restarted = Store::new(directory.path());
        assert_eq!(restarted.pin("plc:4840"), Ok(Some(pin("a", true))));
        assert_eq!(restarted.pin("plc:4841"), Ok(None));
    }

    #[test]
    fn a_pin_that_cannot_be_saved_counts_and_is_a_problem_until_it_is_saved() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("missing");
        let store = Store::new(&directory);
        store.set_pin("plc:4840", pin("b", false));
        assert_eq!(store.pin("plc:4840"), Ok(Some(pin("b", false))));
        assert!(store.retry().is_some());
        std::fs::create_dir(&directory).unwrap();
        assert_eq!(store.retry(), None);
        assert_eq!(Store::new(&directory).pin("plc:4840"), Ok(Some(pin("b", false))));
    }

    #[test]
    fn a_damaged_certificate_is_not_replaced_unasked() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(IDENTITY), "damaged").unwrap();
        assert!(Store::new(directory.path()).identity().err().unwrap().contains("remove it"));
        assert_eq!(std::fs::read(directory.path().join(IDENTITY)).unwrap(), b"damaged");
    }
}
