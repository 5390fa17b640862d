//! The guide's leader, whose loop must end at a shutdown.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use fencelock::{Client, election::Leading};

struct Scheduler {
    locks: Client,
    address: String,
}

impl Scheduler {
    // The work must own what it captures, so this takes `Arc<Self>` instead of `&self`. Otherwise
    // `tokio::spawn` fails with "implementation of `Send` is not general enough".
    async fn lead(self: Arc<Self>, shutdown: impl Future) -> Result<(), fencelock::Error> {
        let election = self.locks.election("scheduler");
        let address = self.address.clone();

        let work = async move |leading: Leading| {
            while !leading.is_revoked() {
                println!("{} runs the jobs that are due", self.address);
                tokio::select! {
                    () = tokio::time::sleep(Duration::from_secs(60)) => {}
                    () = leading.revoked() => {}
                }
            }
            ControlFlow::<()>::Continue(())
        };

        election.lead_until(shutdown, address, work).await?;
        Ok(())
    }
}

#[test]
fn guide_shows_this_example() {
    super::assert_example_is_in("Leader election", include_str!("leader.rs"));
}

#[tokio::test(start_paused = true)]
async fn spawned_leader_resigns_at_the_shutdown() {
    let locks = fencelock::connect("memory:").await.unwrap();
    let scheduler = Arc::new(Scheduler { locks: locks.clone(), address: "10.0.0.7".to_owned() });
    let (stop, shutdown) = tokio::sync::oneshot::channel();
    let task = tokio::spawn(scheduler.lead(shutdown));

    tokio::time::sleep(Duration::from_secs(90)).await;
    assert!(locks.mutex("scheduler").is_locked().await.unwrap());

    stop.send(()).unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(1), task).await;

    ended.expect("the loop ends before its next round").unwrap().unwrap();
    assert!(!locks.mutex("scheduler").is_locked().await.unwrap());
}
