//! Carries out commands, one at a time. A write is never repeated.
//!
//! At each step the mailbox has the result that is true so far, so a command gets one however its task ends.

use std::time::Instant;

use opcua_types::{AttributeId, NodeId, StatusCode};
use sampan_telegraf::command::{Outcome, Status};
use serde_json::Value as Json;

use super::Work;
use crate::command::Shape;
use crate::map::Address;
use crate::reading::value_json;
use crate::ua::{Error, Result, Session, status_name};

/// A command that has passed the checks of the map.
pub struct Write {
    pub address: Address,
    pub value: Json,
    pub outcome: Outcome,
    /// After this time it is not sent any more.
    pub deadline: Instant,
}

impl Work<'_> {
    /// Carries out the next command, and returns whether there was one.
    pub(super) async fn write_next(&self, session: &mut Session) -> Result<bool> {
        let Some(write) = self.mailbox.borrow_mut().writes.pop_front() else { return Ok(false) };
        self.mailbox.borrow_mut().writing = Some(write.outcome.clone());
        self.set_result(Status::Refused, Some("the node's type could not be read".into()));
        let written = self.write(session, &write).await;
        self.mailbox.borrow_mut().finish_write();
        match written {
            // The next read or keep-alive shows whether the session still works.
            Err(error) if error.leaves_connection() => Ok(true),
            written => written.map(|()| true),
        }
    }

    async fn write(&self, session: &mut Session, write: &Write) -> Result<()> {
        let refuse = |why| {
            self.set_result(Status::Refused, Some(why));
            Ok(())
        };
        let id = match write.address.resolve(session.namespaces()) {
            Ok(id) => id,
            Err(why) => return refuse(why),
        };
        let shape = Shape {
            data_type: session.read_one(&id, AttributeId::DataType).await?,
            rank: session.read_one(&id, AttributeId::ValueRank).await?,
            current: session.read_one(&id, AttributeId::Value).await?,
        };
        let value = match shape.convert(&write.value) {
            Ok(value) => value,
            Err(why) => return refuse(why),
        };
        if Instant::now() >= write.deadline {
            return refuse("the command has become stale while it waited".into());
        }
        self.set_result(Status::Unknown, Some("the write was not confirmed".into()));
        let ticket = session.send_write(id.clone(), value)?;
        let response = session.write_status(ticket).await;
        let (status, error) = judge(&response);
        self.set_result(status, error);
        match response {
            Err(error) if !error.leaves_connection() => Err(error),
            _ => self.read_back(session, &id).await,
        }
    }

    async fn read_back(&self, session: &mut Session, id: &NodeId) -> Result<()> {
        let sample = session.read_one(id, AttributeId::Value).await?;
        if let Some(outcome) = &mut self.mailbox.borrow_mut().writing
            && sample.status.is_good()
        {
            outcome.value = value_json(&sample.value, &self.input.style.time_layout);
        }
        Ok(())
    }

    fn set_result(&self, status: Status, error: Option<String>) {
        if let Some(outcome) = &mut self.mailbox.borrow_mut().writing {
            outcome.status = status;
            outcome.error = error;
        }
    }
}

/// What the response to a write proves.
fn judge(response: &Result<StatusCode>) -> (Status, Option<String>) {
    /// With these, a server says that it does not know what the device behind it has done.
    const OPEN: [StatusCode; 5] = [
        StatusCode::GoodCompletesAsynchronously,
        StatusCode::BadTimeout,
        StatusCode::BadRequestTimeout,
        StatusCode::BadCommunicationError,
        StatusCode::BadRequestInterrupted,
    ];
    match response {
        Ok(StatusCode::Good) => (Status::Written, None),
        Ok(status) | Err(Error::Service(status)) => {
            let name = Some(status_name(*status));
            if OPEN.contains(status) || status.is_uncertain() {
                (Status::Unknown, name)
            } else if response.is_ok() && status.is_good() {
                // Such as GoodClamped.
                (Status::Written, name)
            } else {
                (Status::Failed, name)
            }
        }
        Err(error) => (Status::Unknown, Some(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_confirmed_write_is_written() {
        for (response, expected) in [
            (Ok(StatusCode::Good), Status::Written),
            (Ok(StatusCode::GoodClamped), Status::Written),
            (Ok(StatusCode::GoodCompletesAsynchronously), Status::Unknown),
            (Ok(StatusCode::Uncertain), Status::Unknown),
            (Ok(StatusCode::BadNotWritable), Status::Failed),
            (Err(Error::Service(StatusCode::BadUserAccessDenied)), Status::Failed),
            (Err(Error::Service(StatusCode::BadTimeout)), Status::Unknown),
            (Err(Error::Timeout), Status::Unknown),
        ] {
            assert_eq!(judge(&response).0, expected, "{response:?}");
        }
    }
}
