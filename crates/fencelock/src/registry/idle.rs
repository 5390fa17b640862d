//! A cache of objects by name that evicts the idle ones. The caller supplies the time.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencelock_core::Moment;

/// Objects by name.
pub(super) struct Idle<T> {
    entries: HashMap<Vec<u8>, Entry<T>>,
    /// The time of the last eviction pass.
    last_sweep: Option<Moment>,
    /// The ID of the current eviction task.
    sweeper: u64,
}

struct Entry<T> {
    object: Arc<T>,
    used: Moment,
}

impl<T> Default for Idle<T> {
    fn default() -> Self {
        Self { entries: HashMap::new(), last_sweep: None, sweeper: 0 }
    }
}

impl<T> Idle<T> {
    /// Returns the object for `name` and marks it as used.
    pub(super) fn entry(&mut self, name: &[u8], now: Moment, fresh: impl FnOnce() -> T) -> Arc<T> {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.used = entry.used.max(now);
            return Arc::clone(&entry.object);
        }

        let object = Arc::new(fresh());
        let entry = Entry { object: Arc::clone(&object), used: now };
        self.entries.insert(name.to_vec(), entry);
        object
    }

    /// Removes objects that have been unreferenced for `idle`. Referenced ones count as used now.
    pub(super) fn evict(&mut self, now: Moment, idle: Duration) -> Vec<Arc<T>> {
        self.last_sweep = Some(now);

        for entry in self.entries.values_mut().filter(|entry| entry.is_referenced()) {
            entry.used = entry.used.max(now);
        }

        let is_idle = |_: &Vec<u8>, entry: &mut Entry<T>| {
            !entry.is_referenced() && now.saturating_since(entry.used) >= idle
        };
        self.entries.extract_if(is_idle).map(|(_, entry)| entry.object).collect()
    }

    /// Returns an ID for a new eviction task on first use, or if the last one ended with its
    /// runtime.
    pub(super) fn start_sweeper(&mut self, now: Moment, every: Duration) -> Option<u64> {
        let overdue_after = every.saturating_mul(2);
        if let Some(last_sweep) = self.last_sweep
            && now.saturating_since(last_sweep) < overdue_after
        {
            return None;
        }

        self.last_sweep = Some(now);
        self.sweeper += 1;
        Some(self.sweeper)
    }

    /// Returns `true` if a newer eviction task exists.
    pub(super) fn is_replaced(&self, sweeper: u64) -> bool {
        self.sweeper != sweeper
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }
}

impl<T> Entry<T> {
    fn is_referenced(&self) -> bool {
        Arc::strong_count(&self.object) > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Moment {
        Moment::START.saturating_add(Duration::from_secs(seconds))
    }

    #[test]
    fn unreferenced_entries_are_evicted_after_the_idle_time() {
        let mut objects = Idle::default();
        drop(objects.entry(b"a", at(0), || 1));
        let had = objects.entry(b"b", at(0), || 2);
        assert!(objects.evict(at(29), IDLE).is_empty());
        assert_eq!(*objects.evict(at(30), IDLE)[0], 1);
        assert_eq!(objects.len(), 1);
        // The entry was referenced until now.
        drop(had);
        assert!(objects.evict(at(59), IDLE).is_empty());
        assert_eq!(*objects.entry(b"b", at(59), || 3), 2, "the existing entry is reused");
        assert!(objects.evict(at(88), IDLE).is_empty());
        assert_eq!(objects.evict(at(89), IDLE).len(), 1);
        assert_eq!(*objects.entry(b"b", at(90), || 3), 3);
    }

    #[test]
    fn a_sweeper_starts_on_first_use_and_after_missed_sweeps() {
        let mut objects = Idle::<u8>::default();
        let first = objects.start_sweeper(at(0), IDLE).expect("no sweeper is running");
        assert_eq!(objects.start_sweeper(at(59), IDLE), None);
        objects.evict(at(60), IDLE);
        assert_eq!(objects.start_sweeper(at(119), IDLE), None);
        assert!(!objects.is_replaced(first));
        assert!(objects.start_sweeper(at(120), IDLE).is_some());
        assert!(objects.is_replaced(first));
    }
}
