//! Decides which traces are recorded. Pure.

/// The bits of a trace's ID that are random in every tracing system.
const RANDOM_BITS: u32 = 56;

/// Which requests are recorded. A share is a number from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Sampler {
    /// This share of all traces, whatever a request's caller has decided.
    Ratio(f64),
    /// Those that the caller records, and this share of the requests that begin a trace.
    ParentBased(f64),
}

impl Default for Sampler {
    fn default() -> Self {
        Self::ParentBased(1.0)
    }
}

impl Sampler {
    /// A share depends only on the trace's ID, so that nodes with the same setting record the same traces.
    pub(crate) fn samples(self, trace_id: u128, by_caller: Option<bool>) -> bool {
        match (self, by_caller) {
            (Self::ParentBased(_), Some(is_sampled)) => is_sampled,
            (Self::Ratio(share) | Self::ParentBased(share), _) => {
                let ids = 1_u128 << RANDOM_BITS;
                trace_id % ids < (share * ids as f64) as u128
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_follows_the_id_unless_the_caller_decides() {
        let quarter = 1 << (RANDOM_BITS - 2);
        for (sampler, trace_id, by_caller, expected) in [
            (Sampler::default(), u128::MAX, None, true),
            (Sampler::default(), 1, Some(false), false),
            (Sampler::ParentBased(0.0), 1 << 64, None, false),
            (Sampler::ParentBased(0.0), 1, Some(true), true),
            (Sampler::Ratio(0.25), (1 << 100) + quarter - 1, Some(false), true),
            (Sampler::Ratio(0.25), quarter, Some(true), false),
        ] {
            assert_eq!(sampler.samples(trace_id, by_caller), expected, "{sampler:?} {trace_id:x}");
        }
    }
}
