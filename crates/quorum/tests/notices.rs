//! Tests the warnings that are logged once per process.

use std::{
    fmt::{self, Write as _},
    sync::{Arc, Mutex},
};

use fencelock_quorum::QuorumStore;
use fencelock_store::{MemoryStore, Store};
use tracing::{Event, Metadata, Subscriber, field, span, subscriber::set_default};

/// Records the events of this thread.
#[derive(Clone, Default)]
struct Traced(Arc<Mutex<Vec<String>>>);

struct Text(String);

impl field::Visit for Text {
    fn record_debug(&mut self, field: &field::Field, value: &dyn fmt::Debug) {
        let _ = write!(self.0, "{}={value:?} ", field.name());
    }
}

impl Subscriber for Traced {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = Text(format!("{} {} ", event.metadata().level(), event.metadata().target()));
        event.record(&mut text);
        self.0.lock().expect("an unpoisoned mutex").push(text.0);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
fn quorum_of_two_warns_once() {
    let traced = Traced::default();
    let _traced = set_default(traced.clone());
    let builder = |count| {
        let nodes = (0..count).map(|_| Arc::new(MemoryStore::new()) as Arc<dyn Store>);
        QuorumStore::builder(nodes)
    };
    let warnings = || traced.0.lock().expect("an unpoisoned mutex").clone();
    for count in [1, 3, 4, 5] {
        let _store = builder(count).build().expect("valid settings");
    }
    let _chosen = builder(2).quorum(2).build().expect("valid settings");
    assert_eq!(warnings(), [""; 0]);
    for _ in 0..3 {
        let _store = builder(2).build().expect("valid settings");
    }
    let [notice] = &warnings()[..] else { panic!("expected one warning: {:?}", warnings()) };
    assert!(notice.starts_with("WARN fencelock_quorum::notice "), "{notice}");
    for part in ["quorum(2: memory:, memory:)", "tolerates no failure"] {
        assert!(notice.contains(part), "{notice}");
    }
}
