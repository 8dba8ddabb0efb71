//! Autonomous nodes, whose pods stay while the node is offline.

use std::str::FromStr;
use std::time::Duration;

/// The annotation of a Node whose value is an [`Autonomy`].
pub const ANNOTATION: &str = "sampan.dev/autonomous";

/// How long a node's pods are not evicted while it is offline: `true`, `false`, or a duration such as `72h` or `30d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Autonomy {
    /// Without a limit.
    Always,
    /// For this time, or as long as a pod's tolerations say if that is longer.
    For(Duration),
}

/// A text that is no [`Autonomy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be \"true\", \"false\" or a duration such as 72h or 30d")]
pub struct InvalidAutonomy;

impl FromStr for Autonomy {
    type Err = InvalidAutonomy;

    fn from_str(text: &str) -> Result<Self, InvalidAutonomy> {
        match text {
            "true" => Ok(Self::Always),
            "false" => Ok(Self::For(Duration::ZERO)),
            _ => crate::duration::parse(text).map(Self::For).map_err(|_| InvalidAutonomy),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_autonomy_is_a_boolean_or_a_duration() {
        assert_eq!("true".parse(), Ok(Autonomy::Always));
        for (text, seconds) in
            [("false", 0), ("90s", 90), ("1h30m", 5400), ("30d", 2_592_000), ("2w", 1_209_600)]
        {
            assert_eq!(text.parse(), Ok(Autonomy::For(Duration::from_secs(seconds))), "{text}");
        }
        for text in ["", "yes", "30", "-1h", "1mo"] {
            assert_eq!(text.parse::<Autonomy>(), Err(InvalidAutonomy), "{text}");
        }
    }
}
