//! Finds the variables whose browse paths match the map's patterns, anew in each session.

use std::time::{Duration, Instant};

use super::{Subject, Work};
use crate::map::{Discovery, Monitoring, Node};
use crate::ua::{Result, Session, Walk};

const MAX_DISCOVERED: usize = 5000;
/// A walk can take thousands of requests, so it is repeated less often than the read of an unknown node.
const BROWSE_PAUSE: Duration = Duration::from_secs(20);

impl Work<'_> {
    /// Browses if that is due, which it is until something is found: a server that is starting adds its nodes later.
    pub(super) async fn discover(&mut self, session: &mut Session) -> Result<()> {
        let Some(discovery) = &self.input.discovery else { return Ok(()) };
        if !self.discovered.is_empty() || Instant::now() < self.browse_at {
            return Ok(());
        }
        session.read_namespaces().await?;
        let error = match discovery.root.resolve(session.namespaces()) {
            Ok(root) => self.walk(session, Walk::new(root, discovery.scope.clone()), discovery).await?,
            Err(error) => Some(error),
        };
        if !self.discovered.is_empty() {
            log::info!("{}: browsing has found {} variables", self.input.topic, self.discovered.len());
        }
        self.browse_at = Instant::now() + BROWSE_PAUSE;
        self.set_error(Subject::Discovery, error);
        Ok(())
    }

    /// Returns why variables may be missing.
    async fn walk(
        &mut self,
        session: &mut Session,
        mut walk: Walk,
        discovery: &Discovery,
    ) -> Result<Option<String>> {
        while let Some(nodes) = walk.next(session).await? {
            for found in nodes {
                // As in Telegraf, the members and properties of variables are not visited.
                if !found.is_variable {
                    walk.descend(&found);
                    continue;
                }
                if found.name.is_empty() || Node::RESERVED_NAMES.contains(&found.name.as_str()) {
                    continue;
                }
                for (_, series) in discovery
                    .patterns
                    .iter()
                    .filter(|(pattern, _)| fast_glob::glob_match(pattern, &found.path))
                {
                    if self.discovered.len() == MAX_DISCOVERED {
                        return Ok(Some("more than 5,000 variables match; narrow the patterns".into()));
                    }
                    self.discovered.push(Node {
                        name: found.name.clone(),
                        address: found.id.clone().into(),
                        series: series.clone(),
                        monitoring: Monitoring::default(),
                        range: None,
                    });
                }
            }
        }
        Ok(if walk.is_cut {
            Some("browsing has ended at max_nodes or at its own limit; narrow it with root or depth".into())
        } else if self.discovered.is_empty() {
            walk.failure.or(Some("no variable matches a pattern".into()))
        } else {
            walk.failure
        })
    }
}
