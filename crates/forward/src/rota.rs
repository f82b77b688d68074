//! Clients that are looked at in turns, so that the work of one tick does not grow with their number.

use std::collections::BTreeSet;

/// A set of tokens, and the position at which the next turn begins.
#[derive(Default)]
pub struct Rota {
    tokens: BTreeSet<u64>,
    next: u64,
}

impl Rota {
    /// Whether it has no client.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// Whether it has this client.
    pub fn contains(&self, token: u64) -> bool {
        self.tokens.contains(&token)
    }

    /// Adds a client, unless it is there.
    pub fn insert(&mut self, token: u64) {
        self.tokens.insert(token);
    }

    /// Takes out up to `count` clients. Those that are added again come after all others.
    pub fn take(&mut self, count: usize) -> Vec<u64> {
        let in_turn = self.tokens.range(self.next..).chain(self.tokens.range(..self.next));
        let taken: Vec<u64> = in_turn.copied().take(count).collect();
        for token in &taken {
            self.tokens.remove(token);
            self.next = token.wrapping_add(1);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_keep_waiting_take_turns() {
        let mut rota = Rota::default();
        (0..5).for_each(|token| rota.insert(token));
        for turn in [[0, 1], [2, 3], [4, 0]] {
            assert_eq!(rota.take(2), turn);
            turn.into_iter().for_each(|token| rota.insert(token));
        }
        assert_eq!(rota.take(usize::MAX), [1, 2, 3, 4, 0]);
        assert!(rota.is_empty());
    }
}
