//! Lets the clients meet at a latch and a barrier while their other tasks contend for locks.

use std::{cell::Cell, rc::Rc, time::Duration};

use fencelock::{Client, Error};
use futures_util::future::try_join_all;

use crate::{ledger::Check, run::Run};

const WAIT_LIMIT: Duration = Duration::from_secs(60);

pub(crate) async fn meet(run: Rc<Run>) {
    let modes = run.observer.capabilities().modes;
    let parties = u32::try_from(run.clients.len()).expect("a few clients");
    if modes.latch
        && let Err(error) = at_latch(&run, parties).await
    {
        run.violate(Check::Rendezvous, &error.to_string());
    }
    if modes.barrier
        && let Err(error) = at_barrier(&run, parties).await
    {
        run.violate(Check::Rendezvous, &error.to_string());
    }
}

async fn at_latch(run: &Run, parties: u32) -> Result<(), Error> {
    let name = format!("{}-latch", run.scenario.seed);
    let arrived = Cell::new(0);
    let arrive = async |client: &Client| {
        let latch = client.latch(name.as_str(), parties).wait_limit(WAIT_LIMIT);
        run.pause().await;
        arrived.set(arrived.get() + 1);
        latch.count_down().await?;

        latch.wait().await?;
        if arrived.get() < parties {
            run.violate(Check::Rendezvous, "the latch opened early");
        }
        Ok::<_, Error>(())
    };

    try_join_all(run.clients.iter().map(arrive)).await?;
    Ok(())
}

async fn at_barrier(run: &Run, parties: u32) -> Result<(), Error> {
    let name = format!("{}-barrier", run.scenario.seed);
    let arrived = Cell::new(0);
    let arrive = async |client: &Client| {
        let barrier = client.barrier(name.as_str(), parties).wait_limit(WAIT_LIMIT);
        run.pause().await;
        arrived.set(arrived.get() + 1);

        let round = barrier.wait().await?;
        if arrived.get() < parties {
            run.violate(Check::Rendezvous, "the barrier opened early");
        }
        Ok::<_, Error>(round)
    };

    let rounds = try_join_all(run.clients.iter().map(arrive)).await?;
    let leaders = rounds.iter().filter(|round| round.is_leader()).count();
    if leaders != 1 {
        run.violate(Check::Rendezvous, &format!("the round had {leaders} leaders"));
    }
    Ok(())
}
