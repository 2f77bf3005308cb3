//! Rolling updates and proportional scaling.

use k8s_openapi::{
    api::apps::v1::{Deployment, ReplicaSet},
    apimachinery::pkg::util::intstr::IntOrString,
};

use super::{Input, PlannedSet, Rollout, is_recreate, replicas, revision, saturating_sum};

/// The bounds of a rollout, in pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub desired: i32,
    /// `maxSurge`, with a percentage resolved.
    pub surge: i32,
    /// `maxUnavailable`, with a percentage resolved.
    pub unavailable: i32,
}

impl Limits {
    pub fn of(deployment: &Deployment) -> Limits {
        let spec = &deployment.spec;
        let desired = spec.replicas.unwrap_or(1).max(0);
        if is_recreate(deployment) {
            return Limits { desired, surge: 0, unavailable: desired };
        }
        let rolling = spec.strategy.as_ref().and_then(|s| s.rolling_update.as_ref());
        let quarter = IntOrString::String("25%".to_owned());
        let surge = rolling.and_then(|r| r.max_surge.as_ref()).unwrap_or(&quarter);
        let unavailable = rolling.and_then(|r| r.max_unavailable.as_ref()).unwrap_or(&quarter);
        let surge = resolve_int_or_percent(surge, desired, Round::Up);
        let unavailable = resolve_int_or_percent(unavailable, desired, Round::Down).min(desired);
        // With both at zero the rollout could not progress. Validation rejects that, but rounding can produce it.
        let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable };
        Limits { desired, surge, unavailable }
    }

    /// Returns `replicas + maxSurge`.
    pub fn max_replicas(&self) -> i32 {
        self.desired.saturating_add(self.surge)
    }

    /// Returns `replicas - maxUnavailable`.
    pub fn min_available(&self) -> i32 {
        (self.desired - self.unavailable).max(0)
    }
}

#[derive(Clone, Copy)]
pub enum Round {
    Up,
    Down,
}

/// Resolves an absolute number or a percentage of `total`.
pub fn resolve_int_or_percent(amount: &IntOrString, total: i32, round: Round) -> i32 {
    match amount {
        IntOrString::Int(n) => (*n).max(0),
        IntOrString::String(text) => {
            let digits = text.trim_end_matches('%');
            let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
            // Saturate on overflow, because validation accepts any number of digits.
            let percent = if is_number { digits.parse().unwrap_or(i64::MAX) } else { 0 };
            let hundredths = percent.saturating_mul(i64::from(total));
            let rounded = match round {
                Round::Up => hundredths.saturating_add(99) / 100,
                Round::Down => hundredths / 100,
            };
            i32::try_from(rounded).unwrap_or(i32::MAX)
        }
    }
}

impl Rollout<'_> {
    /// Performs one rolling update step: scales the new ReplicaSet up within the surge, and the old ones down as
    /// availability allows. Both can happen in one plan, because added pods do not count as available yet.
    pub(super) fn roll(&mut self, input: &Input<'_>) {
        match self.new {
            None => self.create_new(input, self.new_size(0)),
            Some(index) => {
                let size = self.new_size(self.sets[index].planned_replicas());
                if size != self.sets[index].planned_replicas() {
                    self.resize(index, size);
                }
            }
        }
        self.shrink_old();
    }

    /// Returns the next size of the new ReplicaSet: as close to `replicas` as `maxSurge` allows.
    fn new_size(&self, current: i32) -> i32 {
        if current > self.desired() {
            return self.desired();
        }
        let headroom = (self.limits.max_replicas() - self.total()).max(0);
        current + headroom.min(self.desired() - current)
    }

    /// Scales old ReplicaSets down: unavailable pods first, then available ones that the new set has replaced.
    fn shrink_old(&mut self) {
        // A ReplicaSet created by this plan has no available pods yet.
        let new_planned =
            self.new_planned_set().map_or(0, PlannedSet::planned_replicas) + self.created.as_ref().map_or(0, replicas);
        let new_missing = new_planned - self.new_planned_set().map_or(0, PlannedSet::available);
        // How many pods can be removed, assuming that none of the new set's missing pods becomes available.
        let mut spare = self.total() - self.limits.min_available() - new_missing;
        let old: Vec<usize> = self.old().map(|(i, _)| i).collect();
        for &index in &old {
            let planned = &self.sets[index];
            let unavailable = planned.unavailable().min(spare);
            if unavailable > 0 {
                let size = planned.planned_replicas() - unavailable;
                self.resize(index, size);
                spare -= unavailable;
            }
        }
        let available = saturating_sum(self.sets.iter().map(PlannedSet::available));
        let mut spare = spare.min(available - self.limits.min_available());
        for &index in &old {
            let current = self.sets[index].planned_replicas();
            let removed = current.min(spare);
            if removed > 0 {
                self.resize(index, current - removed);
                spare -= removed;
            }
        }
    }

    /// Returns whether the Deployment was scaled since the ReplicaSets were last sized.
    pub(super) fn is_scaling(&self) -> bool {
        let active = self.sets.iter().filter(|entry| entry.planned_replicas() > 0);
        active.filter_map(|entry| revision::annotated_desired(&entry.set)).any(|annotated| annotated != self.desired())
    }

    /// Applies a change of `replicas` without advancing the rollout.
    pub(super) fn scale(&mut self) {
        let active: Vec<usize> = (0..self.sets.len()).filter(|i| self.sets[*i].planned_replicas() > 0).collect();
        // If none is active, scale the new ReplicaSet, or the newest old one if the new one does not exist yet.
        let newest = self.new.or_else(|| self.old().map(|(i, _)| i).last());
        match active.as_slice() {
            [] => {
                if let Some(index) = newest {
                    self.resize_if_changed(index, self.desired());
                }
            }
            [only] => self.resize_if_changed(*only, self.desired()),
            several if self.is_saturated() => {
                let new = self.new;
                for &index in several.iter().filter(|i| Some(**i) != new) {
                    self.resize(index, 0);
                }
            }
            several if !is_recreate(self.deployment) => self.scale_in_proportion(several),
            _ => {}
        }
    }

    fn resize_if_changed(&mut self, index: usize, size: i32) {
        let set = &self.sets[index].set;
        let annotated = (revision::annotated_desired(set), revision::annotated_max(set));
        if replicas(set) != size || annotated != (Some(self.limits.desired), Some(self.limits.max_replicas())) {
            self.resize(index, size);
        }
    }

    /// Returns whether the new ReplicaSet has all desired replicas available.
    fn is_saturated(&self) -> bool {
        self.new_planned_set().is_some_and(|entry| {
            entry.planned_replicas() == self.desired()
                && revision::annotated_desired(&entry.set) == Some(self.desired())
                && entry.available() == self.desired()
        })
    }

    /// Distributes a size change proportionally over the active ReplicaSets. The largest gets the rounding remainder.
    fn scale_in_proportion(&mut self, active: &[usize]) {
        let total = saturating_sum(active.iter().map(|i| self.sets[*i].planned_replicas()));
        let allowed = if self.desired() > 0 { self.limits.max_replicas() } else { 0 };
        let change = allowed - total;
        let mut order = active.to_vec();
        // The largest first; among equals the newer grows first, and the older shrinks first.
        order.sort_by_key(|i| {
            let by_age = i64::try_from(*i).unwrap_or(i64::MAX);
            (-i64::from(self.sets[*i].planned_replicas()), if change > 0 { -by_age } else { by_age })
        });
        let mut changed = 0;
        let mut sizes = Vec::with_capacity(order.len());
        for &index in &order {
            let share = self.share(&self.sets[index].set, change, change - changed);
            changed += share;
            sizes.push(self.sets[index].planned_replicas() + share);
        }
        if let Some(largest) = sizes.first_mut() {
            *largest = (*largest + change - changed).max(0);
        }
        for (index, size) in order.into_iter().zip(sizes) {
            self.resize_if_changed(index, size);
        }
    }

    /// Returns how many replicas a ReplicaSet gains (or loses, if negative) of a total `change`, at most `remaining`.
    fn share(&self, set: &ReplicaSet, change: i32, remaining: i32) -> i32 {
        let current = replicas(set);
        if change == 0 || remaining == 0 || current == 0 {
            return 0;
        }
        let share = if self.desired() == 0 {
            -current
        } else {
            let status_replicas = self.deployment.status.as_ref().and_then(|s| s.replicas).unwrap_or(0);
            let previous_max = revision::annotated_max(set).filter(|n| *n > 0).unwrap_or(status_replicas);
            if previous_max == 0 {
                return 0;
            }
            let (current, max_replicas, previous_max) =
                (i64::from(current), i64::from(self.limits.max_replicas()), i64::from(previous_max));
            // The new size is `current * max_replicas / previous_max`, rounded half up. All three are positive.
            i32::try_from((2 * current * max_replicas + previous_max) / (2 * previous_max) - current)
                .unwrap_or(i32::MAX)
        };
        if change > 0 { share.clamp(0, remaining) } else { share.clamp(remaining, 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up_and_down() {
        let text = |t: &str| IntOrString::String(t.to_owned());
        let cases = [
            (text("25%"), 10, 3, 2),
            (text("25%"), 1, 1, 0),
            (text("0%"), 10, 0, 0),
            (text("100%"), 7, 7, 7),
            (IntOrString::Int(3), 10, 3, 3),
        ];
        for (amount, total, up, down) in cases {
            assert_eq!(resolve_int_or_percent(&amount, total, Round::Up), up, "{amount:?} of {total}, up");
            assert_eq!(resolve_int_or_percent(&amount, total, Round::Down), down, "{amount:?} of {total}, down");
        }
    }
}
