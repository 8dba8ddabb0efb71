//! Numbers that may be given as a share of another one: `25%`.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// A number, or a percentage of `whole`. `round` hundredths are added before the fraction is cut off: 0 rounds
/// down, 99 up.
pub(crate) fn share(value: &IntOrString, whole: i32, round: i64) -> i32 {
    let percent: i64 = match value {
        IntOrString::Int(number) => return *number,
        IntOrString::String(text) => text.trim_end_matches('%').parse().unwrap_or_default(),
    };
    i32::try_from(i64::from(whole).saturating_mul(percent).saturating_add(round) / 100).unwrap_or(i32::MAX)
}
