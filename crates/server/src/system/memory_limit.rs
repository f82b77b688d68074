//! What to say of the memory limit of the control group that the server runs in: beyond it the kernel kills the process. It must
//! never know how memory is used.

use crate::config::machine;

/// Snapshots, client buffers, the allocator and the program need the rest.
const FITTING: &str = "70%";

/// What to warn of at the start, if `maxmemory` does not keep the data below the limit.
pub fn advice(maxmemory: u64, snapshot_limit: u64) -> Option<String> {
    advise(maxmemory, snapshot_limit, machine::memory_of_group()?)
}

fn advise(maxmemory: u64, snapshot_limit: u64, limit: u64) -> Option<String> {
    let megabytes = limit >> 20;
    if maxmemory == 0 {
        return Some(format!(
            "WARNING: this control group may use {megabytes} MB of memory and maxmemory is not set: the kernel will kill the \
             server when the data outgrow that. Set maxmemory, to {FITTING} for example."
        ));
    }
    if maxmemory < limit && maxmemory.saturating_add(snapshot_limit) >= limit {
        return Some(format!(
            "WARNING: maxmemory and snapshot-memory-limit together are not below the {megabytes} MB that this control group may \
             use: the kernel may kill the server during a save or a full sync. Lower one of them."
        ));
    }
    (maxmemory >= limit).then(|| {
        format!(
            "WARNING: maxmemory is not below the {megabytes} MB that this control group may use: the kernel will kill the server \
             before that limit is reached. Set it to {FITTING}, for example."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_can_be_hit_is_warned_of() {
        assert!(advise(0, 0, 1 << 30).unwrap().contains("1024 MB"));
        assert!(advise(0, 0, 1 << 30).unwrap().contains("to 70%"));
        assert!(advise(2 << 30, 0, 1 << 30).unwrap().contains("not below"));
        assert!(advise(900 << 20, 160 << 20, 1 << 30).unwrap().contains("together"));
        assert_eq!(advise(768 << 20, 140 << 20, 1 << 30), None);
    }
}
