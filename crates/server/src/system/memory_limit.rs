//! What to say of the memory limit of the control group that the server runs in: beyond it the kernel kills the process. It must
//! never know how memory is used.

use crate::config::machine;

/// Buffers, the allocator's own memory and the program need some, too.
const FITTING: &str = "75%";

/// What to warn of at the start, if `maxmemory` does not keep the data below the limit.
pub fn advice(maxmemory: u64) -> Option<String> {
    advise(maxmemory, machine::memory_of_group()?)
}

fn advise(maxmemory: u64, limit: u64) -> Option<String> {
    let megabytes = limit >> 20;
    if maxmemory == 0 {
        return Some(format!(
            "WARNING: this control group may use {megabytes} MB of memory and maxmemory is not set: the kernel will kill the \
             server when the data outgrow that. Set maxmemory, to {FITTING} for example."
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
        assert!(advise(0, 1 << 30).unwrap().contains("1024 MB"));
        assert!(advise(0, 1 << 30).unwrap().contains("to 75%"));
        assert!(advise(2 << 30, 1 << 30).unwrap().contains("not below"));
        assert_eq!(advise(768 << 20, 1 << 30), None);
    }
}
