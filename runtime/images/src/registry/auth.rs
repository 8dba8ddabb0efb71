//! Authentication at a registry: the challenge of its 401 response, and the credentials or token for the next request.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use sampan_cri::PullCredentials;
use serde::Deserialize;
use url::Url;

use super::Failure;
use super::http::{Http, REDIRECTS, body, redirect};

/// What a registry asks for in a 401 response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Challenge {
    /// User name and password.
    Basic,
    /// A token from a token service.
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
}

/// What a client does in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Pull,
    /// The first token must allow pushing: some registries refuse another one without a new challenge.
    Push,
}

/// The scope of the token to request: the challenge's, with the actions of the intent.
fn scope(challenged: Option<&str>, repository: &str, intent: Intent) -> String {
    let named = challenged.map_or_else(|| format!("repository:{repository}:pull"), str::to_owned);
    if intent == Intent::Pull {
        return named;
    }
    // A proxy may know the repository by another name.
    let for_push = |scope: &str| {
        let (resource, actions) = scope.rsplit_once(':').filter(|_| scope.starts_with("repository:"))?;
        let others = actions.split(',').filter(|action| !["pull", "push", ""].contains(action));
        Some(format!("{resource}:{}", Vec::from_iter(["pull", "push"].into_iter().chain(others)).join(",")))
    };
    let scopes: Vec<String> = named.split(' ').filter_map(for_push).collect();
    if scopes.is_empty() { format!("repository:{repository}:pull,push") } else { scopes.join(" ") }
}

/// The challenge in the headers of a 401 response; a token is preferred if there is a choice.
pub(super) fn challenge(headers: &HeaderMap) -> Option<Challenge> {
    let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let mut found = values.flat_map(schemes).filter_map(|(scheme, mut parameters)| match scheme.as_str() {
        "basic" => Some(Challenge::Basic),
        "bearer" => Some(Challenge::Bearer {
            realm: parameters.remove("realm")?,
            service: parameters.remove("service"),
            scope: parameters.remove("scope"),
        }),
        _ => None,
    });
    let first = found.next()?;
    match found.next() {
        Some(second) if first == Challenge::Basic => Some(second),
        _ => Some(first),
    }
}

/// Parses `Basic realm="a", Bearer realm="b",service="c"` into schemes and parameters.
fn schemes(text: &str) -> Vec<(String, BTreeMap<String, String>)> {
    let mut found: Vec<(String, BTreeMap<String, String>)> = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches([' ', '\t', ',']);
        if rest.is_empty() {
            return found;
        }
        let (word, after) = rest.split_at(rest.find([' ', '\t', ',', '=']).unwrap_or(rest.len()));
        let Some(value) = after.strip_prefix('=') else {
            found.push((word.to_lowercase(), BTreeMap::new()));
            rest = after;
            continue;
        };
        let (value, after) = parameter(value);
        if let Some((_, parameters)) = found.last_mut() {
            parameters.insert(word.to_lowercase(), value);
        }
        rest = after;
    }
}

/// The value of a parameter, quoted or not, and the rest of the string.
fn parameter(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_at(text.find([' ', '\t', ',']).unwrap_or(text.len()));
        return (value.to_owned(), rest);
    };
    let mut value = String::new();
    let mut characters = quoted.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return (value, quoted.get(at + 1..).unwrap_or_default()),
            '\\' => value.extend(characters.next().map(|(_, escaped)| escaped)),
            other => value.push(other),
        }
    }
    (value, "")
}

/// A token service's response; the token has one of two names.
#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

/// The `Authorization` header for a challenge. `secure`: whether the registry is reached through TLS.
pub(super) async fn authorization(
    http: &Http,
    challenge: &Challenge,
    credentials: Option<&PullCredentials>,
    (repository, intent): (&str, Intent),
    secure: bool,
) -> Result<HeaderValue, Failure> {
    match (challenge, credentials) {
        (Challenge::Basic, Some(credentials)) if !credentials.username.is_empty() => basic(credentials),
        (Challenge::Basic, _) => {
            Err(Failure::Denied("the registry requires a user name and a password".to_owned()))
        }
        (Challenge::Bearer { realm, service, scope }, _) => {
            let realm = Url::parse(realm)
                .map_err(|error| Failure::Refused(format!("invalid token service URL {realm:?}: {error}")))?;
            if secure && realm.scheme() != "https" && credentials.is_some() {
                let why = format!(
                    "the registry's token service {realm} has no TLS, so the password is not sent to it"
                );
                return Err(Failure::Refused(why));
            }
            let scope = self::scope(scope.as_deref(), repository, intent);
            let token = token(http, realm, service.as_deref(), &scope, credentials).await?;
            sensitive(&format!("Bearer {token}"))
        }
    }
}

pub(super) fn basic(credentials: &PullCredentials) -> Result<HeaderValue, Failure> {
    let pair = format!("{}:{}", credentials.username, credentials.password);
    sensitive(&format!("Basic {}", STANDARD.encode(pair)))
}

pub(super) fn sensitive(text: &str) -> Result<HeaderValue, Failure> {
    let value = HeaderValue::from_bytes(text.as_bytes());
    let mut value =
        value.map_err(|_| Failure::Refused("the registry token contains invalid characters".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Whether the credentials for a token service may follow its redirect: only to the same server, or from its usual port
/// without TLS to the one with TLS.
fn may_follow(realm: &Url, target: &Url) -> bool {
    let is_upgrade = target.scheme() == "https" && realm.port().is_none() && target.port().is_none();
    realm.origin() == target.origin() || (is_upgrade && realm.host() == target.host())
}

/// A request for a token: by `POST` with an identity token, otherwise by `GET`, whose URL has the fields already.
fn token_request(
    url: &Url,
    fields: &[(&str, &str)],
    credentials: Option<&PullCredentials>,
) -> Result<Request<Full<Bytes>>, Failure> {
    let request = match credentials {
        Some(credentials) if !credentials.identity_token.is_empty() => {
            let form = url::form_urlencoded::Serializer::new(String::new())
                .extend_pairs(fields)
                .append_pair("grant_type", "refresh_token")
                .append_pair("refresh_token", &credentials.identity_token)
                .append_pair("client_id", "sampan")
                .finish();
            Request::post(url.as_str())
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(Full::new(Bytes::from(form)))
        }
        Some(credentials) if !credentials.username.is_empty() => {
            Request::get(url.as_str()).header(AUTHORIZATION, basic(credentials)?).body(Full::default())
        }
        _ => Request::get(url.as_str()).body(Full::default()),
    };
    request.map_err(|error| Failure::Refused(format!("the registry's token service: {error}")))
}

/// Requests a token and follows redirects.
async fn token_response(
    http: &Http,
    mut url: Url,
    fields: &[(&str, &str)],
    mut credentials: Option<&PullCredentials>,
) -> Result<Response<Incoming>, Failure> {
    if credentials.is_none_or(|credentials| credentials.identity_token.is_empty()) {
        url.query_pairs_mut().extend_pairs(fields);
    }
    for _ in 0..=REDIRECTS {
        let response = http.send(token_request(&url, fields, credentials)?).await?;
        let Some(next) = redirect(&url, &response)? else { return Ok(response) };
        credentials = credentials.filter(|_| may_follow(&url, &next));
        url = next;
    }
    Err(Failure::Refused(format!("the registry's token service redirects more than {REDIRECTS} times")))
}

async fn token(
    http: &Http,
    realm: Url,
    service: Option<&str>,
    scope: &str,
    credentials: Option<&PullCredentials>,
) -> Result<String, Failure> {
    let mut fields = vec![("scope", scope)];
    fields.extend(service.map(|service| ("service", service)));
    let response = token_response(http, realm, &fields, credentials).await?;
    let status = response.status();
    let answer = body(response, http.timeouts()).await?;
    match status {
        StatusCode::OK => {}
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            // Some token services also refuse a name that does not exist, whoever asks.
            let why = match credentials {
                None => "the repository does not exist, or requires credentials, and none were given",
                Some(_) if status == StatusCode::UNAUTHORIZED => "the user name or the password is wrong",
                Some(_) => "the repository does not exist, or the credentials are wrong or not valid for it",
            };
            return Err(Failure::Denied(format!("access denied: {why}")));
        }
        StatusCode::TOO_MANY_REQUESTS => {
            return Err(Failure::RateLimited(format!("the registry's token service returned {status}")));
        }
        _ => return Err(Failure::Refused(format!("the registry's token service returned {status}"))),
    }
    let token = serde_json::from_slice::<Token>(&answer).ok();
    let token = token.and_then(|token| token.token.or(token.access_token)).filter(|token| !token.is_empty());
    token.ok_or_else(|| Failure::Refused("the registry's token service returned no token".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_asks_for_a_token_that_may_push_whatever_the_challenge_names() {
        for (challenged, intent, wanted) in [
            (None, Intent::Pull, "repository:shop:pull"),
            (Some("repository:a/shop:pull"), Intent::Pull, "repository:a/shop:pull"),
            (None, Intent::Push, "repository:shop:pull,push"),
            (Some("repository:h:5000/shop:pull"), Intent::Push, "repository:h:5000/shop:pull,push"),
            (Some("repository:shop:push,delete"), Intent::Push, "repository:shop:pull,push,delete"),
            (Some("*"), Intent::Push, "repository:shop:pull,push"),
        ] {
            assert_eq!(scope(challenged, "shop", intent), wanted);
        }
    }

    #[test]
    fn credentials_follow_a_redirect_only_within_their_server() {
        for (realm, target, expected) in [
            ("https://a/token", "https://a:443/token/", true),
            ("http://a/token", "https://a/token", true),
            ("https://a/token", "http://a/token", false),
            ("https://a/token", "https://a:8443/token", false),
            ("https://a/token", "https://b.a/token", false),
        ] {
            assert_eq!(may_follow(&realm.parse().unwrap(), &target.parse().unwrap()), expected, "{target}");
        }
    }

    #[test]
    fn challenges_are_parsed() {
        let bearer = |realm: &str, service: Option<&str>, scope: Option<&str>| Challenge::Bearer {
            realm: realm.into(),
            service: service.map(Into::into),
            scope: scope.map(Into::into),
        };
        for (headers, expected) in [
            (&["Basic realm=\"r\""][..], Some(Challenge::Basic)),
            (&["basic"], Some(Challenge::Basic)),
            (
                &["Bearer realm=\"https://a/t\",service=\"s\",scope=\"repository:a/b:pull,push\""],
                Some(bearer("https://a/t", Some("s"), Some("repository:a/b:pull,push"))),
            ),
            (&["Bearer realm=https://a/t , service=s"], Some(bearer("https://a/t", Some("s"), None))),
            (&["Basic realm=\"r\", Bearer realm=\"a\\\"b\""], Some(bearer("a\"b", None, None))),
            (&["Basic realm=\"r\"", "Bearer realm=\"a\""], Some(bearer("a", None, None))),
            (&["Negotiate", "Bearer"], None),
            (&["=,=\"", ""], None),
            (&[], None),
        ] {
            let mut map = HeaderMap::new();
            for text in headers {
                map.append(WWW_AUTHENTICATE, text.parse().unwrap());
            }
            assert_eq!(challenge(&map), expected, "{headers:?}");
        }
    }
}
