//! `sampan:library/api`.

use std::cell::RefCell;

use sampan_guest::api::{Change, Client, Election, Error, Watch};

use crate::wit::api as wit;
use crate::{Library, millis};

impl From<Error> for wit::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Status { code, message } => Self { code, message },
            Error::Io(error) => Self { code: 0, message: error.to_string() },
        }
    }
}

impl wit::Guest for Library {
    type Watch = RefCell<Watch>;
    type Election = RefCell<Election>;

    fn path(api_version: String, name: String) -> Result<String, wit::Error> {
        Ok(Client::new()?.path(&api_version, &name))
    }

    fn request(
        method: String,
        path: String,
        content_type: String,
        body: String,
    ) -> Result<String, wit::Error> {
        let answer = Client::new()?.request(&method, &path, &content_type, body.as_bytes())?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}

impl wit::GuestWatch for RefCell<Watch> {
    fn open(path: String) -> Result<wit::Watch, wit::Error> {
        Ok(wit::Watch::new(Self::new(Watch::new(&Client::new()?, &path))))
    }

    fn next(&self, time: u32) -> Result<Option<wit::Change>, wit::Error> {
        Ok(self.borrow_mut().next(millis(time))?.map(|change| match change {
            Change::Applied(object) => wit::Change::Applied(object.to_string()),
            Change::Deleted(object) => wit::Change::Deleted(object.to_string()),
        }))
    }
}

impl wit::GuestElection for RefCell<Election> {
    fn join(lease: String, seconds: u16) -> Result<wit::Election, wit::Error> {
        Ok(wit::Election::new(Self::new(Election::new(&Client::new()?, &lease, seconds))))
    }

    fn poll(&self) -> Result<bool, wit::Error> {
        Ok(self.borrow_mut().poll()?)
    }

    fn is_leader(&self) -> bool {
        self.borrow().is_leader()
    }

    fn resign(election: wit::Election) -> Result<(), wit::Error> {
        Ok(election.into_inner::<Self>().into_inner().resign()?)
    }
}
