//! Checks whether the pods' range is in use already: a machine may run another cluster whose pods
//! have the same addresses, and a local route would make them unreachable.

use ipnet::IpNet;

/// A route of the machine, with the fields that matter here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownRoute {
    /// Its destination.
    pub destination: IpNet,
    /// Whether it makes its destination local to this machine.
    pub local: bool,
    /// Whether an earlier run of this program created it.
    pub ours: bool,
}

/// The first route that overlaps `range` and was not created by this program. The default route does not count.
pub fn find<'a>(routes: &'a [KnownRoute], range: &IpNet) -> Option<&'a KnownRoute> {
    routes.iter().find(|route| {
        let destination = route.destination;
        // A route to a whole private block, or a whole IPv6 site, does not mean that the range is in use.
        let block = if destination.addr().is_ipv4() { 8 } else { 48 };
        let specific = destination.prefix_len() > block && !destination.addr().is_unspecified();
        !route.ours && specific && (destination.contains(range) || range.contains(&destination))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(destination: &str, local: bool, ours: bool) -> KnownRoute {
        KnownRoute { destination: destination.parse().unwrap(), local, ours }
    }

    #[test]
    fn another_clusters_range_is_left_alone() {
        let range = "10.42.0.0/24".parse().unwrap();
        let cases = [
            (route("10.42.0.0/16", false, false), true),
            (route("10.42.0.7/32", false, false), true),
            (route("10.42.0.0/24", true, false), true),
            (route("10.42.0.0/24", true, true), false),
            (route("10.42.1.0/24", false, false), false),
            (route("0.0.0.0/0", false, false), false),
            (route("10.0.0.0/8", false, false), false),
            (route("192.168.1.0/24", false, false), false),
        ];
        for (route, clashes) in cases {
            assert_eq!(find(std::slice::from_ref(&route), &range).is_some(), clashes, "{route:?}");
        }
    }
}
