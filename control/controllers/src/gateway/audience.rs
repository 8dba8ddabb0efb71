//! The sites that serve a Gateway and its routes.

use sampan_api::gateway::Audience;
use sampan_api::meta::ObjectMeta;
use sampan_api::sites;
use serde_json::Value;

use super::plan::Observed;

fn site(object: &Value, observed: &Observed<'_>) -> Option<String> {
    sites::site_of(Some(&(observed.labels)(ObjectMeta::of(object).namespace()))).map(str::to_owned)
}

pub(super) fn of_gateway(gateway: &Value, observed: &Observed<'_>) -> Audience {
    if ObjectMeta::of(gateway).label(sites::SHARED_LABEL) == Some("true") {
        return Audience::All;
    }
    site(gateway, observed).map_or(Audience::Central, Audience::Site)
}

/// A site's route stays at that site, even if it is attached to a Gateway that all sites serve.
pub(super) fn of_route(route: &Value, gateway: &Value, observed: &Observed<'_>) -> Audience {
    match (of_gateway(gateway, observed), site(route, observed)) {
        (Audience::All, Some(own)) if site(gateway, observed).as_ref() != Some(&own) => Audience::Site(own),
        (audience, _) => audience,
    }
}
