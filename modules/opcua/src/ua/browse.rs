//! A walk through a server's address space, breadth first, which visits each node once.

use std::collections::{HashSet, VecDeque};

use opcua_types::{
    BrowseDescription, BrowseDirection, BrowseNextRequest, BrowseRequest, BrowseResultMask, ExpandedNodeId,
    NodeClass, NodeId, ReferenceTypeId, StatusCode, ViewDescription,
};

use super::reader::Reader;
use super::session::results;
use super::{Result, Session, status_name};

/// The most nodes of a walk.
pub const MAX_VISITED: usize = 20_000;
/// The most bytes of the IDs and paths of a walk.
const MAX_TEXT_BYTES: usize = 3 << 20;
/// The most references of a node in one response.
const PAGE: u32 = 500;
const MAX_NAME_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq)]
pub struct Scope {
    /// The most levels below the root.
    pub depth: usize,
    pub max_nodes: usize,
    /// The most nodes of one request.
    pub batch_size: usize,
}

#[derive(Clone, Debug)]
pub struct Found {
    pub id: NodeId,
    pub name: String,
    /// The names from the root down, joined by slashes.
    pub path: String,
    pub depth: usize,
    pub is_variable: bool,
    pub is_property: bool,
}

pub struct Walk {
    scope: Scope,
    queue: VecDeque<Parent>,
    /// The nodes with further references, and the server's marks for them.
    continued: Vec<(Parent, Vec<u8>)>,
    visited: HashSet<NodeId>,
    pages: usize,
    text_bytes: usize,
    /// Whether a limit has ended the walk.
    pub is_cut: bool,
    /// The first node that could not be browsed, and why.
    pub failure: Option<String>,
}

struct Parent {
    id: NodeId,
    path: String,
    depth: usize,
}

struct Page {
    status: StatusCode,
    mark: Vec<u8>,
    /// Those on this server, still without their paths.
    children: Vec<Option<Found>>,
}

impl Walk {
    pub fn new(root: NodeId, scope: Scope) -> Self {
        Self {
            scope,
            visited: [root.clone()].into(),
            queue: [Parent { id: root, path: String::new(), depth: 0 }].into(),
            continued: Vec::new(),
            pages: 0,
            text_bytes: 0,
            is_cut: false,
            failure: None,
        }
    }

    /// Lets the walk visit the children of a node.
    pub fn descend(&mut self, node: &Found) {
        if node.depth < self.scope.depth {
            self.queue.push_back(Parent { id: node.id.clone(), path: node.path.clone(), depth: node.depth });
        }
    }

    /// The nodes of one more request, or `None` at the end.
    pub async fn next(&mut self, session: &mut Session) -> Result<Option<Vec<Found>>> {
        if self.is_cut {
            return Ok(None);
        }
        if let Some((parent, mark)) = self.continued.pop() {
            let request = BrowseNextRequest {
                request_header: session.connection.header(),
                release_continuation_points: false,
                continuation_points: Some(vec![mark.into()]),
            };
            let ticket = session.connection.send(&request)?;
            let pages = results(&session.connection.response(ticket).await?, 1, page)?;
            return Ok(Some(
                pages.into_iter().zip([parent]).flat_map(|(page, parent)| self.visit(parent, page)).collect(),
            ));
        }
        let count = self.queue.len().min(self.scope.batch_size).min(session.batches.browse.size());
        if count == 0 {
            return Ok(None);
        }
        let pages = match self.browse(session, count).await {
            Err(error) if session.batches.browse.shrinks_after(&error, count) => return Ok(Some(Vec::new())),
            pages => pages?,
        };
        let parents: Vec<_> = self.queue.drain(..count).collect();
        let mut found = Vec::new();
        for (parent, page) in parents.into_iter().zip(pages) {
            // Controllers keep few marks at a time.
            if page.status == StatusCode::BadNoContinuationPoints && count > 1 {
                session.batches.browse.limit(count / 2);
                self.queue.push_front(parent);
            } else {
                found.extend(self.visit(parent, page));
            }
        }
        Ok(Some(found))
    }

    async fn browse(&self, session: &mut Session, count: usize) -> Result<Vec<Page>> {
        let describe = |parent: &Parent| BrowseDescription {
            node_id: parent.id.clone(),
            browse_direction: BrowseDirection::Forward,
            reference_type_id: ReferenceTypeId::HierarchicalReferences.into(),
            include_subtypes: true,
            node_class_mask: NodeClass::Object as u32 | NodeClass::Variable as u32,
            result_mask: BrowseResultMask::All as u32,
        };
        let request = BrowseRequest {
            request_header: session.connection.header(),
            view: ViewDescription::default(),
            requested_max_references_per_node: PAGE,
            nodes_to_browse: Some(self.queue.iter().take(count).map(describe).collect()),
        };
        let ticket = session.connection.send(&request)?;
        results(&session.connection.response(ticket).await?, count, page)
    }

    fn visit(&mut self, parent: Parent, page: Page) -> Vec<Found> {
        if page.status.is_bad() {
            self.failure.get_or_insert_with(|| {
                format!("failed to browse {}: {}", parent.id, status_name(page.status))
            });
        }
        // A server could hand out marks without end.
        self.pages += 1;
        self.is_cut |= self.pages > 2 * MAX_VISITED;
        let mut found = Vec::new();
        for mut child in page.children.into_iter().flatten() {
            if self.visited.contains(&child.id) {
                continue;
            }
            if self.visited.len() > self.scope.max_nodes || self.text_bytes > MAX_TEXT_BYTES {
                self.is_cut = true;
                break;
            }
            child.depth = parent.depth + 1;
            child.path = if parent.depth == 0 {
                child.name.clone()
            } else {
                format!("{}/{}", parent.path, child.name)
            };
            self.text_bytes += child.path.len() + child.id.to_string().len();
            self.visited.insert(child.id.clone());
            found.push(child);
        }
        if !page.mark.is_empty() {
            self.continued.push((parent, page.mark));
        }
        found
    }
}

fn page(reader: &mut Reader<'_>) -> Result<Page> {
    Ok(Page { status: reader.get()?, mark: reader.bytes()?.to_vec(), children: reader.array(child)? })
}

fn child(reader: &mut Reader<'_>) -> Result<Option<Found>> {
    let reference: NodeId = reader.get()?;
    let _is_forward: bool = reader.get()?;
    let id: ExpandedNodeId = reader.get()?;
    let _namespace: u16 = reader.get()?;
    let name = reader.text(MAX_NAME_BYTES)?;
    let _display_name = reader.localized_text()?;
    let class: u32 = reader.get()?;
    let _type_definition: ExpandedNodeId = reader.get()?;
    if id.server_index != 0 || !id.namespace_uri.is_empty() {
        return Ok(None);
    }
    Ok(Some(Found {
        id: id.node_id,
        name,
        path: String::new(),
        depth: 0,
        is_variable: class == NodeClass::Variable as u32,
        is_property: reference == ReferenceTypeId::HasProperty,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn children(ids: &[u32]) -> Page {
        let child = |id: &u32| Found {
            id: NodeId::new(1, *id),
            name: format!("n{id}"),
            path: String::new(),
            depth: 0,
            is_variable: false,
            is_property: false,
        };
        Page {
            status: StatusCode::Good,
            mark: Vec::new(),
            children: ids.iter().map(child).map(Some).collect(),
        }
    }

    #[test]
    fn a_walk_visits_each_node_once_and_within_its_scope() {
        let mut walk = Walk::new(NodeId::new(1, 0), Scope { depth: 2, max_nodes: 3, batch_size: 1 });
        let mut paths = Vec::new();
        for page in [children(&[1, 0, 1]), children(&[1, 2, 3, 4])] {
            assert!(!walk.is_cut);
            let parent = walk.queue.pop_front().unwrap();
            for node in walk.visit(parent, page) {
                walk.descend(&node);
                paths.push(node.path);
            }
        }
        assert_eq!(paths, ["n1", "n1/n2", "n1/n3"]);
        assert!(walk.is_cut && walk.queue.is_empty());
    }
}
