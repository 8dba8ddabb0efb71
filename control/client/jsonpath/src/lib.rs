//! What `kube` uses of `jsonpath-rust`: it finds a token in the output of a kubeconfig's `auth-provider`, by a path such
//! as `$.credential.access_token`.

use serde_json::Value;

/// Finds values by a path.
pub trait JsonPath {
    /// The value at `path`, if there is one.
    ///
    /// # Errors
    /// The path is not `$` followed by names with a dot before each.
    fn query(&self, path: &str) -> Result<Vec<&Value>, &'static str>;
}

impl JsonPath for Value {
    fn query(&self, path: &str) -> Result<Vec<&Value>, &'static str> {
        let names =
            path.strip_prefix("$.").filter(|names| !names.contains(['[', '*']) && !path.contains(".."));
        let mut names = names.ok_or("only names separated by dots are supported")?.split('.');
        Ok(names.try_fold(self, |value, name| value.get(name)).into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_followed_and_other_selectors_refused() {
        let output = json!({"credential": {"access_token": "t"}});
        assert_eq!(output.query("$.credential.access_token"), Ok(vec![&json!("t")]));
        assert_eq!(output.query("$.token"), Ok(vec![]));
        for path in ["$.credential[0]", "$..access_token", "$.*", "credential"] {
            assert!(output.query(path).is_err(), "{path}");
        }
    }
}
