//! The writers of routes with `primary_only`, and the records that follow a TCP server.

use super::refusal::Refusal;
use super::{Effect, HandlerResult};
use crate::event::Event;
use crate::ids::{Revision, RouteName, UpstreamName};
use crate::spec::{ClusterSpec, ServerChanges};
use crate::state::State;
use crate::state::shared_map::SharedMap;
use crate::state::writer::Writer;

impl State {
    pub(super) fn choose_writer(
        &mut self,
        revision: Revision,
        route: &RouteName,
        upstream: &UpstreamName,
    ) -> HandlerResult {
        let spec = self.spec.as_ref().ok_or(Refusal::NoSpec)?;
        if !may_write(spec, route, upstream) {
            return Err(Refusal::UnknownUpstream(upstream.clone()));
        }
        if self.writer(route) == Some(upstream) {
            return Ok((Effect::Unchanged, Vec::new()));
        }

        let writer = Writer {
            upstream: upstream.clone(),
            chosen: revision,
            is_active: false,
        };
        Ok(self.set_writer(route, writer))
    }

    pub(super) fn activate_writer(
        &mut self,
        route: &RouteName,
        chosen: Revision,
    ) -> (Effect, Vec<Event>) {
        let is_meant = |writer: &&Writer| writer.chosen == chosen && !writer.is_active;
        let Some(mut writer) = self.writers.get(route).filter(is_meant).cloned() else {
            return (Effect::Unchanged, Vec::new());
        };

        writer.is_active = true;
        self.set_writer(route, writer)
    }

    fn set_writer(&mut self, route: &RouteName, writer: Writer) -> (Effect, Vec<Event>) {
        let event = Event::WriterChanged {
            route: route.clone(),
            upstream: writer.upstream.clone(),
            is_active: writer.is_active,
        };
        self.writers.insert(route.clone(), writer);
        (Effect::Done, vec![event])
    }

    /// Keeps the records of each TCP server under its new name. A name with a new address starts
    /// without any. Drops the writers that `spec` no longer allows.
    pub(super) fn follow_tcp_servers(&mut self, former: &ClusterSpec, spec: &ClusterSpec) {
        if !self.format.tracks_tcp_servers() {
            return;
        }

        let changes = former.tcp_server_changes(spec);
        rename(&mut self.verdicts, &changes);
        rename(&mut self.drains, &changes);

        for (route, writer) in &std::mem::take(&mut self.writers) {
            let name = changes
                .get(&writer.upstream)
                .map_or(Some(&writer.upstream), Option::as_ref);
            if let Some(upstream) = name.filter(|name| may_write(spec, route, name)).cloned() {
                self.writers.insert(
                    route.clone(),
                    Writer {
                        upstream,
                        ..*writer
                    },
                );
            }
        }
    }
}

fn may_write(spec: &ClusterSpec, route: &RouteName, upstream: &UpstreamName) -> bool {
    spec.primary_routes()
        .any(|it| it.name == *route && it.upstreams.contains(upstream))
}

fn rename<V: Clone>(records: &mut SharedMap<UpstreamName, V>, changes: &ServerChanges) {
    // All records leave first, because two servers may exchange their names.
    let mut renamed = Vec::new();
    for (old, new) in changes {
        let record = records.remove(old);
        renamed.extend(new.clone().zip(record));
    }

    for (name, record) in renamed {
        records.insert(name, record);
    }
}
