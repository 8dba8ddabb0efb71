//! Reserves ranges of loopback addresses for a node that cannot have the cluster's addresses, so that several nodes on
//! one machine do not allocate the same ones.
//!
//! A range is a /16. A file records the ranges, so that a restarted node asks for the same ones first.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use sampan_resources::ports::has_only_localhost;
use sampan_util::kept;
use serde::{Deserialize, Serialize};

use crate::{LocalPorts, NetworkError, system};

/// The range of pods on the first node of a machine. Further nodes get 127.44.0.0/16, 127.46.0.0/16 and so on.
pub(crate) const PODS: Ipv4Net = range(42);
/// The range of services on the first node of a machine. Further nodes get 127.45.0.0/16, 127.47.0.0/16 and so on.
pub(crate) const SERVICES: Ipv4Net = range(43);

const fn range(second_octet: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(127, second_octet, 0, 0), 16)
}

/// The loopback range that contains all of `part`, if there is one.
pub(crate) fn range_of(part: Ipv4Net) -> Option<Ipv4Net> {
    Some(range(part.addr().octets()[1])).filter(|range| range.contains(&part))
}

/// The loopback ranges of one node. Each is reserved when it is first needed, and released when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct LoopbackRanges(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    file: PathBuf,
    local_ports: Option<LocalPorts>,
    pods: Mutex<Option<Reservation>>,
    services: Mutex<Option<Reservation>>,
}

#[derive(Debug)]
struct Reservation {
    range: Ipv4Net,
    _held: system::Reservation,
}

/// The content of the file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Recorded {
    pods: Option<String>,
    services: Option<String>,
}

/// The record of [`LocalPorts`], beside that of the ranges.
const PORTS_FILE: &str = "service-ports.json";

impl LoopbackRanges {
    /// The record of the services' local ports, also on a system on which the node itself needs none.
    pub fn port_record(&self) -> LocalPorts {
        let open = || LocalPorts::new(self.0.file.with_file_name(PORTS_FILE));
        self.0.local_ports.clone().unwrap_or_else(open)
    }

    /// The ranges of the node that records them in `file`.
    pub fn new(file: PathBuf) -> Self {
        let local_ports = has_only_localhost().then(|| LocalPorts::new(file.with_file_name(PORTS_FILE)));
        Self(Arc::new(Inner { file, local_ports, pods: Mutex::default(), services: Mutex::default() }))
    }

    /// Reserves the range of pods: the recorded one if it is free, or else the first free one.
    pub(crate) fn reserve_pods(&self) -> Result<Ipv4Net, NetworkError> {
        reserve(&mut self.0.pods.lock(), parse(self.recorded().pods), PODS)
    }

    /// Reserves the range of services: the recorded one if it is free, or else `wanted`, or else the first free one.
    pub fn reserve_services(&self, wanted: Option<Ipv4Net>) -> Result<Ipv4Net, NetworkError> {
        let preferred = parse(self.recorded().services).into_iter().chain(wanted);
        reserve(&mut self.0.services.lock(), preferred, SERVICES)
    }

    /// The range of services, if it is reserved.
    pub fn services(&self) -> Option<Ipv4Net> {
        self.0.services.lock().as_ref().map(|reservation| reservation.range)
    }

    /// The ports at which the machine's programs reach services, if they cannot use the services' addresses.
    pub fn local_ports(&self) -> Option<LocalPorts> {
        self.0.local_ports.clone()
    }

    /// Records the reserved ranges for the next start. Writes only if they have changed.
    pub fn record(&self) -> std::io::Result<()> {
        let text =
            |slot: &Mutex<Option<Reservation>>| slot.lock().as_ref().map(|held| held.range.to_string());
        let ranges = Recorded { pods: text(&self.0.pods), services: text(&self.0.services) };
        if ranges == Recorded::default() || ranges == self.recorded() {
            return Ok(());
        }
        self.0.file.parent().map_or(Ok(()), sampan_util::file::make_private_dir)?;
        kept::write_json(&self.0.file, &ranges)
    }

    /// A missing or damaged file records nothing.
    fn recorded(&self) -> Recorded {
        kept::read_json(&self.0.file).unwrap_or_default()
    }
}

fn parse(recorded: Option<String>) -> Option<Ipv4Net> {
    range_of(recorded?.parse().ok()?)
}

/// Fills an empty slot with the first free range: a preferred one, or every second one from `first` on.
fn reserve(
    slot: &mut Option<Reservation>,
    preferred: impl IntoIterator<Item = Ipv4Net>,
    first: Ipv4Net,
) -> Result<Ipv4Net, NetworkError> {
    if slot.is_none() {
        let others = (first.addr().octets()[1]..u8::MAX).step_by(2).map(range);
        *slot = preferred.into_iter().chain(others).find_map(try_reserve);
    }
    slot.as_ref().map(|reservation| reservation.range).ok_or(NetworkError::NoLoopbackRange)
}

/// Returns `None` if another node has reserved the range.
fn try_reserve(range: Ipv4Net) -> Option<Reservation> {
    system::reserve(range).map(|_held| Reservation { range, _held })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn nodes_that_start_together_get_different_ranges() {
        let directory = tempfile::tempdir().unwrap();
        let nodes = [(); 8].map(|()| LoopbackRanges::new(directory.path().join("none")));
        let ranges: HashSet<Ipv4Net> = std::thread::scope(|scope| {
            let both = |node: &LoopbackRanges| [node.reserve_pods(), node.reserve_services(None)];
            let threads = nodes.each_ref().map(|node| scope.spawn(move || both(node)));
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).map(Result::unwrap).collect()
        });
        assert_eq!(ranges.len(), 16, "{ranges:?}");
        assert!(ranges.contains(&nodes[0].reserve_pods().unwrap()), "a node reserves only once");
    }

    #[test]
    fn a_node_gets_its_recorded_range_again_unless_another_one_has_it() {
        // No other test and no search for a free range uses these.
        let (wanted, other) = (range(31), range(33));
        let directory = tempfile::tempdir().unwrap();
        let start = || LoopbackRanges::new(directory.path().join("agent/loopback.json"));
        let first = start();
        assert_eq!(first.reserve_services(Some(wanted)).unwrap(), wanted);
        first.record().unwrap();
        assert_eq!(start().reserve_services(Some(other)).unwrap(), other);
        drop(first);
        assert_eq!(start().reserve_services(Some(other)).unwrap(), wanted);
        std::fs::write(directory.path().join("agent/loopback.json"), r#"{"services": "10.0.0.0/16"}"#)
            .unwrap();
        assert_eq!(start().reserve_services(Some(other)).unwrap(), other);
    }
}
