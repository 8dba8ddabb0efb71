//! Spin's routes: which one a path takes, and what its component is told about that. Pure.

use std::net::SocketAddr;

use http::header::HOST;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};

use super::pattern::{Captures, Pattern, PatternError};

/// The prefix of the headers with the values of named segments.
const NAMED_PREFIX: &str = "spin-path-match-";

/// A table of routes.
pub(crate) struct Routes<T> {
    base: String,
    /// In the order in which they are tried.
    routes: Vec<Route<T>>,
}

struct Route<T> {
    pattern: Pattern,
    /// The pattern with the application's base, and as it was written.
    based: String,
    raw: String,
    target: T,
}

/// How a request's path has matched.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RouteMatch {
    /// The pattern with the application's base, and as it was written.
    based: String,
    raw: String,
    /// The part of the path that the wildcard has matched.
    pub rest: String,
    named: Vec<(String, String)>,
}

impl<T> Routes<T> {
    /// An empty table whose patterns all begin with `base`.
    pub(crate) fn new(base: &str) -> Self {
        Self { base: base.trim_end_matches('/').to_owned(), routes: Vec::new() }
    }

    /// Adds a route. As in Spin, it replaces one that is written the same, and comes after others of equal precedence.
    ///
    /// # Errors
    /// When the pattern is invalid.
    pub(crate) fn insert(&mut self, raw: &str, target: T) -> Result<(), PatternError> {
        if let Some(same) = self.routes.iter_mut().find(|route| route.raw == raw) {
            same.target = target;
            return Ok(());
        }
        let absolute = format!("/{}", raw.strip_prefix('/').unwrap_or(raw));
        let based = format!("{}{}", self.base, absolute.strip_suffix('/').unwrap_or(&absolute));
        let pattern = Pattern::parse(&based)?;
        let position = self.routes.iter().position(|route| pattern.precedes(&route.pattern));
        let route = Route { pattern, based, raw: raw.to_owned(), target };
        self.routes.insert(position.unwrap_or(self.routes.len()), route);
        Ok(())
    }

    /// The route of a path.
    pub(crate) fn find(&self, path: &str) -> Option<(&T, RouteMatch)> {
        let (route, Captures { named, wildcard }) =
            self.routes.iter().find_map(|route| Some((route, route.pattern.captures(path)?)))?;
        let end = if path.ends_with('/') { "/" } else { "" };
        let rest = match wildcard {
            None => String::new(),
            Some("") => end.to_owned(),
            Some(rest) => format!("/{rest}{end}"),
        };
        let named = named.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Some((&route.target, RouteMatch { based: route.based.clone(), raw: route.raw.clone(), rest, named }))
    }
}

impl RouteMatch {
    /// The match of a call between components, which takes no route.
    pub(crate) fn everything(path: &str) -> Self {
        Self { based: "/...".to_owned(), raw: "/...".to_owned(), rest: path.to_owned(), named: Vec::new() }
    }

    /// The pattern with the application's base, without its wildcard.
    pub(crate) fn prefix(&self) -> &str {
        self.based.strip_suffix("/...").unwrap_or(&self.based)
    }

    /// What a component is told about its route: names without their prefix `spin-`, and values.
    pub(crate) fn route_info(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        client: SocketAddr,
    ) -> Vec<(String, String)> {
        let scheme = uri.scheme_str().unwrap_or("http");
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let fixed = [
            ("path-info", self.rest.clone()),
            ("full-url", format!("{scheme}://{}{path}", authority(uri, headers))),
            ("matched-route", self.based.clone()),
            ("base-path", "/".to_owned()),
            ("raw-component-route", self.raw.clone()),
            ("component-route", self.raw.strip_suffix("/...").unwrap_or(&self.raw).to_owned()),
            ("client-addr", client.to_string()),
        ];
        let named = self
            .named
            .iter()
            .map(|(name, value)| (format!("path-match-{}", name.replace('_', "-")), value.clone()));
        fixed.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(named).collect()
    }

    /// Sets Spin's headers in a request, in place of any that the client has sent.
    pub(crate) fn set_headers<B>(&self, request: &mut Request<B>, client: SocketAddr) {
        let facts = self.route_info(request.uri(), request.headers(), client);
        let headers = request.headers_mut();
        let forged: Vec<_> =
            headers.keys().filter(|name| name.as_str().starts_with(NAMED_PREFIX)).cloned().collect();
        for name in forged {
            headers.remove(name);
        }
        for (name, value) in facts {
            let Ok(name) = HeaderName::try_from(format!("spin-{name}")) else { continue };
            let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) else { continue };
            // A full map of headers is refused by the guest's interface anyway.
            let _ = headers.try_insert(name, value);
        }
    }
}

/// The host and port that the client has named.
pub(super) fn authority<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let named = headers.get(HOST).and_then(|host| host.to_str().ok());
    named.or(uri.authority().map(|authority| authority.as_str())).unwrap_or("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(base: &str, patterns: &[&'static str]) -> Routes<&'static str> {
        let mut routes = Routes::new(base);
        for pattern in patterns {
            routes.insert(pattern, *pattern).unwrap();
        }
        routes
    }

    #[test]
    fn the_most_specific_route_wins_in_any_order() {
        let mut patterns = [
            "/...",
            "/users",
            "/users/...",
            "/users/:id",
            "/users/me",
            "/users/:id/files/...",
            "/",
            "/users/:id.json",
        ];
        for _ in 0..2 {
            let routes = table("", &patterns);
            for (path, pattern, rest) in [
                ("/", "/", ""),
                ("/other/x/", "/...", "/other/x/"),
                ("/usersx", "/...", "/usersx"),
                ("/users", "/users", ""),
                ("/users/", "/users", ""),
                ("/users/me", "/users/me", ""),
                ("/users/7", "/users/:id", ""),
                ("/users/7/other", "/users/...", "/7/other"),
                ("/users/7/files//a//", "/users/:id/files/...", "//a/"),
                ("/users/7.json", "/users/:id.json", ""),
                ("/users/7/files", "/users/:id/files/...", ""),
                ("/users/7/files/", "/users/:id/files/...", "/"),
                ("/users/7/files/a/b", "/users/:id/files/...", "/a/b"),
            ] {
                let (found, matched) = routes.find(path).unwrap();
                assert_eq!((*found, matched.rest.as_str()), (pattern, rest), "{path}");
            }
            patterns.reverse();
        }
    }

    #[test]
    fn of_equal_routes_the_first_wins_unless_they_are_written_the_same() {
        let mut routes = Routes::new("");
        for (target, pattern) in ["/:a", "/:b", "/x/", "/x", "/y", "/y"].into_iter().enumerate() {
            routes.insert(pattern, target).unwrap();
        }
        assert_eq!(["/z", "/x", "/y"].map(|path| *routes.find(path).unwrap().0), [0, 2, 5]);
    }

    #[test]
    fn a_path_outside_the_routes_or_the_base_has_none() {
        let routes = table("/base/", &["/only/...", "/exact"]);
        for path in ["/only/x", "/base", "/base/onlyx", "/base/exact/more"] {
            assert!(routes.find(path).is_none(), "{path}");
        }
        assert_eq!(routes.find("/base/only/x").unwrap().1.prefix(), "/base/only");
    }

    #[test]
    fn a_component_gets_spins_headers_and_not_the_clients() {
        let request =
            Request::get("/users/7/a?b=c").header(HOST, "shop:8080").header("spin-path-info", "/forged");
        let mut request = request.header("spin-path-match-role", "admin").body(()).unwrap();
        let matched = table("", &["/users/:user_id/..."]).find("/users/7/a").unwrap().1;
        matched.set_headers(&mut request, "10.0.0.1:5".parse().unwrap());
        let headers =
            request.headers().iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
        let mut headers: Vec<_> = headers.collect();
        headers.sort();
        assert_eq!(
            headers,
            [
                "host: shop:8080",
                "spin-base-path: /",
                "spin-client-addr: 10.0.0.1:5",
                "spin-component-route: /users/:user_id",
                "spin-full-url: http://shop:8080/users/7/a?b=c",
                "spin-matched-route: /users/:user_id/...",
                "spin-path-info: /a",
                "spin-path-match-user-id: 7",
                "spin-raw-component-route: /users/:user_id/...",
            ]
        );
    }
}
