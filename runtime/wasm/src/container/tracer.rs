//! The tracer of a container: names the source of its spans, and hands them over to the node.

use std::sync::Arc;

use sampan_cri::{ContainerConfig, PodRef};
use sampan_trace::{Record, Sink, Source, Tracer, Tracing};

use crate::account::heap::Owner;

/// Spans that wait for the collector are in the node's memory, so that an outage takes none of a container's.
#[derive(Debug)]
struct NodeSink(Arc<dyn Sink>);

impl Sink for NodeSink {
    fn export(&self, source: &Source, record: Record) {
        Owner::NODE.run(|| self.0.export(source, record));
    }
}

/// The tracer of a container in this pod.
pub(crate) fn of(tracing: &Tracing, pod: &PodRef, config: &ContainerConfig) -> Tracer {
    let service = config.owner.as_ref().map_or(&pod.name, |owner| &owner.name);
    let source = vec![
        ("service.name", service.clone()),
        ("service.namespace", pod.namespace.clone()),
        ("k8s.namespace.name", pod.namespace.clone()),
        ("k8s.pod.name", pod.name.clone()),
        ("k8s.pod.uid", pod.uid.clone()),
        ("k8s.container.name", config.name.clone()),
    ];
    let sink = Arc::new(NodeSink(tracing.sink.clone()));
    Tracer::new(Tracing { sampler: tracing.sampler, sink }, source)
}
