//! The worker that copies what the crawler of a memcached lists. It must never wait for changes, because memcached reports none.

use std::time::Instant;

use crate::copier::Copier;
use crate::memcached::{Items, Listing};
use crate::stop::Result;
use crate::sweep::Sweep;
use crate::worker::{Assignment, Job, Leftovers, Status};

pub fn run(job: &Job, assignment: &Assignment, status: &Status) -> Result<()> {
    let target = job.target_view.lock().shape.clone();
    let (mut items, mut copier) = (
        Items::open(&job.source, job.piece_bytes)?,
        Copier::new(job, status, &assignment.shard, &target),
    );
    let mut listing = Listing::open(&job.source, &job.selection)?;
    copier.is_walking = true;
    while let Some(page) = listing.next_page()? {
        status.check()?;
        items.read(&page.keys, &mut copier)?;
    }
    copier.is_walking = false;
    if assignment.leftovers == Leftovers::Deleted {
        let mut sweep = Sweep::new(job, status, &job.selection);
        while !sweep.step(|_, keys| items.absent(keys), &mut copier)? {}
    }
    copier.complete()?;
    status.reach(Instant::now());
    Ok(())
}
