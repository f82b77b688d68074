//! A worker's connections by position, and its counters: what the exclusive section may see of it. It knows
//! no socket events.

mod table;

pub use self::table::ClientTable;
use crate::client::connection::Client;
use crate::pubsub::Message;
use crate::telemetry::recent_rates::RecentRates;
use crate::telemetry::reports::Clients;
use crate::telemetry::stats::{CommandStats, Stats};

/// The state that the exclusive section may see; everything else of a worker is its thread's own.
#[derive(Default)]
pub struct WorkerState {
    /// Connections by position; the high half of a token is the generation.
    pub clients: ClientTable,
    /// Free positions.
    free: Vec<usize>,
    /// The clients that other threads have for a long request. There are none in the exclusive section.
    pub away: Vec<Away>,
    /// Counters.
    pub stats: Stats,
    /// While the snapshot of a planned restart is current: the count of this thread's writes that it has.
    pub dirty_at_restart: Option<u64>,
    /// Counters per command, by the registry's numbers.
    pub commands: Vec<CommandStats>,
    /// The recent past.
    pub recent_rates: RecentRates,
}

/// What stands for a client while another thread runs its request.
#[derive(Default)]
pub struct Away {
    /// Its token, whose position stays empty meanwhile.
    pub token: u64,
    /// What it adds to the worker's report.
    pub counted: Clients,
    /// The messages that other nodes have sent for it meanwhile.
    pub relayed: Vec<Message>,
    relayed_bytes: usize,
}

impl Away {
    /// An entry without messages.
    pub fn new(token: u64, counted: Clients) -> Away {
        Away { token, counted, ..Away::default() }
    }

    /// Keeps a message until the client returns.
    pub fn keep(&mut self, message: Message) {
        self.relayed_bytes += size_of::<Message>() + message.weight();
        if !self.is_overrun() {
            self.relayed.push(message);
        }
    }

    /// Whether a message found no room, so that the client must be closed.
    pub fn is_overrun(&self) -> bool {
        self.relayed_bytes > 8 * larder_base::limits::MIB
    }
}

/// One position of the connection table.
#[derive(Default)]
pub struct ClientSlot {
    generation: u32,
    /// The client in this position.
    pub client: Option<Box<Client>>,
}

impl ClientSlot {
    /// Which tenant of this position it is.
    pub fn generation(&self) -> u32 {
        self.generation
    }
}

impl WorkerState {
    /// A turn of the event loop is over. `commands`: how many had run before it.
    #[inline]
    pub(crate) fn note_turn(&mut self, nanos: u64, commands: u64) {
        let WorkerState { stats, recent_rates, .. } = self;
        stats.turns += 1;
        stats.turn_nanos += nanos;
        recent_rates.turn_nanos_max = recent_rates.turn_nanos_max.max(nanos);
        let commands = stats.commands.saturating_sub(commands);
        recent_rates.turn_commands_max = recent_rates.turn_commands_max.max(commands);
    }

    /// Counts a command that was repeated, not sent by a client.
    pub fn count(&mut self, number: usize, nanos: u64, failed: bool, tracked: bool) {
        self.stats.commands += 1;
        if self.commands.len() <= number {
            self.commands.resize_with(number + 1, CommandStats::default);
        }
        if let Some(stats) = self.commands.get_mut(number) {
            stats.note(nanos, failed, tracked);
        }
    }

    /// Adds the counts of one command that another thread has run.
    pub fn add_command_counts(&mut self, number: usize, counts: &CommandStats) {
        if self.commands.len() <= number {
            self.commands.resize_with(number + 1, CommandStats::default);
        }
        self.commands.iter_mut().skip(number).take(1).for_each(|sum| sum.add(counts));
    }

    /// A state that has only counts.
    pub fn of_counts(stats: Stats, commands: Vec<CommandStats>) -> WorkerState {
        WorkerState { stats, commands, ..WorkerState::default() }
    }

    /// Adds the counts of a state that nobody sees.
    pub fn add_counts(&mut self, other: &WorkerState) {
        self.stats.add(&other.stats);
        if self.commands.len() < other.commands.len() {
            self.commands.resize_with(other.commands.len(), CommandStats::default);
        }
        for (sum, one) in self.commands.iter_mut().zip(&other.commands) {
            sum.add(one);
        }
    }

    pub(crate) fn add_client(&mut self, client: Box<Client>) -> u64 {
        let at = self.free.pop().unwrap_or_else(|| self.clients.grow());
        let Some(client_slot) = self.clients.get_mut(at).filter(|slot| slot.client.is_none())
        else {
            unreachable!("a free position of the connection table is empty");
        };
        client_slot.generation = client_slot.generation.wrapping_add(1) & 0x7fff_ffff;
        client_slot.client = Some(client);
        u64::from(client_slot.generation) << 32 | at as u64
    }

    fn index(&self, token: u64) -> Option<usize> {
        let at = usize::try_from(token & u64::from(u32::MAX)).ok()?;
        let client_slot = self.clients.get(at)?;
        (u64::from(client_slot.generation) == token >> 32 && client_slot.client.is_some())
            .then_some(at)
    }

    /// The connection with this token, unless it is gone.
    pub fn client(&mut self, token: u64) -> Option<&mut Client> {
        find(&mut self.clients, token)
    }

    /// The same without exclusive access, so that several can be used together.
    #[inline]
    pub(crate) fn peek(&self, token: u64) -> Option<&Client> {
        self.clients.get(self.index(token)?)?.client.as_deref()
    }

    pub(crate) fn take(&mut self, token: u64) -> Option<Box<Client>> {
        let at = self.index(token)?;
        self.clients.get_mut(at)?.client.take()
    }

    /// Whether a connection is away, as during a long request, and will return.
    pub(crate) fn is_lent(&self, token: u64) -> bool {
        let at = usize::try_from(token & u64::from(u32::MAX)).unwrap_or(usize::MAX);
        let is_vacant =
            |it: &ClientSlot| u64::from(it.generation) == token >> 32 && it.client.is_none();
        self.clients.get(at).is_some_and(is_vacant) && !self.free.contains(&at)
    }

    /// Returns a connection that [`WorkerState::take`] lent out.
    pub(crate) fn put_back(&mut self, token: u64, client: Box<Client>) {
        let at = usize::try_from(token & u64::from(u32::MAX)).unwrap_or(usize::MAX);
        let Some(client_slot) = self.clients.get_mut(at) else {
            unreachable!("the connection table never shrinks");
        };
        debug_assert!(client_slot.client.is_none(), "a lent connection keeps its position");
        client_slot.client = Some(client);
    }

    pub(crate) fn remove(&mut self, token: u64) -> Option<Box<Client>> {
        let at = self.index(token)?;
        self.free.push(at);
        self.clients.get_mut(at)?.client.take()
    }

    /// All connections, with their tokens.
    pub(crate) fn with_tokens(&self) -> impl Iterator<Item = (u64, &Client)> {
        self.clients.iter().enumerate().filter_map(|(at, client_slot)| {
            let client = client_slot.client.as_deref()?;
            Some((u64::from(client_slot.generation) << 32 | at as u64, client))
        })
    }

    /// The tokens of every `step`th position from `first` on.
    pub(crate) fn tokens_from(&self, first: usize, step: usize) -> Vec<u64> {
        let client_slots = self.clients.iter().enumerate().skip(first).step_by(step);
        let taken = client_slots.filter(|(_, client_slot)| client_slot.client.is_some());
        taken.map(|(at, client_slot)| u64::from(client_slot.generation) << 32 | at as u64).collect()
    }
}

/// The connection with this token, borrowed apart from the counters.
#[inline]
pub(crate) fn find(client_slots: &mut ClientTable, token: u64) -> Option<&mut Client> {
    let at = usize::try_from(token & u64::from(u32::MAX)).ok()?;
    let client_slot = client_slots.get_mut(at)?;
    if u64::from(client_slot.generation) != token >> 32 {
        return None;
    }
    client_slot.client.as_deref_mut()
}

/// The other workers' states, in the exclusive section; the own one is lent apart.
pub type Others<'g> = [parking_lot::MutexGuard<'g, crate::node::client_slots::WorkerState>];
