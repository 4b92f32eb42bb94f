//! Changes of the application site.

use super::Effect;
use crate::event::Event;
use crate::ids::SiteName;
use crate::spec::ClusterSpec;
use crate::state::State;
use crate::state::application_site::{APPLICATION_MOVES_MAX, ApplicationMove};
use crate::time::WallTime;

impl State {
    /// Has no effect if a new specification has removed `one_site` or the site meanwhile.
    pub(super) fn move_application(
        &mut self,
        now: WallTime,
        to: &SiteName,
        why: &str,
    ) -> (Effect, Vec<Event>) {
        let is_possible = self
            .spec
            .as_ref()
            .is_some_and(|spec| spec.policy.one_site && has_application(spec, to));
        if !is_possible || self.application_site.as_ref() == Some(to) {
            return (Effect::Unchanged, Vec::new());
        }

        self.application_site = Some(to.clone());
        self.application_moves.push_back(ApplicationMove {
            at: now,
            to: to.clone(),
            why: why.to_owned(),
        });
        if self.application_moves.len() > APPLICATION_MOVES_MAX {
            self.application_moves.pop_front();
        }

        let event = Event::ApplicationMoved {
            to: to.clone(),
            why: why.to_owned(),
        };
        (Effect::Done, vec![event])
    }

    /// Keeps the application at its site, if the new specification allows that.
    ///
    /// When `one_site` is switched on, the application begins at the owner's site, which has most
    /// of the clients already.
    pub(super) fn place_application(&mut self, spec: &ClusterSpec) {
        let former = self.application_site.take();
        if !spec.policy.one_site {
            return;
        }

        let preferred = self.site_preference(spec.first_entrances().next());
        let all = spec.sites.iter().map(|site| site.name.clone());
        let mut sites = former.into_iter().chain(preferred).chain(all);
        self.application_site = sites.find(|site| has_application(spec, site));
    }
}

fn has_application(spec: &ClusterSpec, site: &SiteName) -> bool {
    spec.http_upstreams().any(|upstream| upstream.site == *site)
}
