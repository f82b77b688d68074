//! What all commands share: the connections, the latest survey, the lock, and the way from a plan to its last step. It must
//! never know a particular command.

use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::time::{Duration, Instant};

use larder_base::sort::CompactSort;
use larder_cluster::NodeId;
use larder_cluster::layout::{Address, Health, Layout, Node};
use larder_protocol::response::Value;
use larder_remote::Error;

use super::consent::{Consents, Harm, Named, Risk};
use super::failure::Failure;
use super::{conditions, lock, window};
use crate::info::Info;
use crate::pool::Pool;
use crate::replies;
use crate::survey::Survey;

const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(250);
/// The shortest prefix of a node ID that names a node.
const ID_PREFIX_MIN: usize = 8;

/// The person or program that runs a command.
pub trait Operator {
    /// Shows what is about to be done.
    fn show_plan(&mut self, steps: &[&str], warnings: &[String]);
    /// Asks whether to go on.
    fn confirm(&mut self, question: &str) -> bool;
    /// Step `number` of `count` begins; the first has the number 1.
    fn begin_step(&mut self, number: usize, count: usize, text: &str);
    /// Reports how far a step is, or what it waits for. Each report replaces the one before.
    fn progress(&mut self, text: &str);
    /// Reports something that should stay visible.
    fn note(&mut self, text: &str);
}

/// The operator of a part of a plan that has been shown and confirmed as a whole.
pub struct Confirmed;

impl Operator for Confirmed {
    fn show_plan(&mut self, _: &[&str], _: &[String]) {}

    fn confirm(&mut self, _: &str) -> bool {
        true
    }

    fn begin_step(&mut self, _: usize, _: usize, _: &str) {}

    fn progress(&mut self, _: &str) {}

    fn note(&mut self, _: &str) {}
}

/// How a command runs.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Show the plan, and change nothing.
    pub dry_run: bool,
    /// The longest wait for anything that makes no progress.
    pub timeout: Duration,
    /// Move slots key by key even where whole slots could move.
    pub key_by_key: bool,
    /// The harms that the command's flags accept.
    pub consents: Consents,
    /// Store changed users and options in the cluster's settings, or else in the nodes' configuration and ACL files.
    pub saves_files: bool,
}

type Action<'a> = Box<dyn Fn(&mut Session) -> Result<(), Failure> + 'a>;

/// One step of a plan.
pub struct Task<'a> {
    text: String,
    action: Action<'a>,
}

/// What a command intends to do.
#[derive(Default)]
pub struct Plan<'a> {
    /// The steps in their order.
    pub tasks: Vec<Task<'a>>,
    /// What the operator should know before agreeing.
    pub warnings: Vec<String>,
}

/// How a command ended without a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All steps were taken.
    Done,
    /// The cluster was already as wanted.
    NothingToDo,
    /// The plan was shown and not run.
    DryRun,
}

/// One run of a command against one cluster.
pub struct Session {
    /// The connections to the nodes.
    pub pool: Pool,
    /// Receives the plan and the progress.
    pub operator: Box<dyn Operator>,
    /// How the command runs.
    pub options: Options,
    /// The consents of the cluster file, if the command has one.
    pub(crate) named_consents: Option<Named>,
    /// Nodes on their way out. No step waits for them to agree or to sync.
    pub(super) leaving: Vec<NodeId>,
    /// The options that new nodes will take over from the cluster's settings. Plans are checked against these.
    pub(super) inherited: BTreeMap<NodeId, BTreeMap<String, String>>,
    /// The nodes are to be marked as resizing before the next slot changes its owner.
    pub(super) must_mark_resize: bool,
    /// Slots have moved since the primaries were last saved.
    pub(super) has_unsaved_moves: bool,
    /// The command also works on nodes that are outside the window of rolling upgrades.
    pub(super) accepts_any_release: bool,
    survey: Survey,
    seed: Address,
    /// Nodes that appear in the survey before they are members.
    guests: Vec<(NodeId, Address)>,
    name: String,
    steps_begun: usize,
}

impl<'a> Task<'a> {
    /// A step that `text` describes as an order. `action` must be safe to interrupt and to repeat.
    pub fn new(
        text: impl Into<String>,
        action: impl Fn(&mut Session) -> Result<(), Failure> + 'a,
    ) -> Task<'a> {
        Task { text: text.into(), action: Box::new(action) }
    }

    /// The same step with something that must come before its first change.
    pub(crate) fn after(
        self,
        first: impl Fn(&mut Session) -> Result<(), Failure> + 'a,
    ) -> Task<'a> {
        let Task { text, action } = self;
        Task::new(text, move |session| first(session).and_then(|()| action(session)))
    }

    /// Takes the step, also as a part of another.
    pub(super) fn run(&self, session: &mut Session) -> Result<(), Failure> {
        (self.action)(session)
    }
}

impl Session {
    /// Surveys the cluster of the node at `seed`.
    ///
    /// # Errors
    /// The node cannot be reached or inspected.
    pub fn open(
        mut pool: Pool,
        seed: &Address,
        options: Options,
        operator: Box<dyn Operator>,
    ) -> Result<Session, Failure> {
        Ok(Session {
            survey: pool.survey(seed)?,
            pool,
            operator,
            options,
            named_consents: None,
            leaving: Vec::new(),
            inherited: BTreeMap::new(),
            must_mark_resize: false,
            has_unsaved_moves: false,
            accepts_any_release: false,
            seed: seed.clone(),
            guests: Vec::new(),
            name: lock::new_name(),
            steps_begun: 0,
        })
    }

    /// The latest survey.
    #[must_use]
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// The layout of the latest survey.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.survey.layout
    }

    /// Whether a step has begun, so that the cluster may have changed.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.steps_begun > 0
    }

    /// Surveys the cluster again.
    ///
    /// # Errors
    /// No member answers, or a node that is to join does not.
    pub fn refresh(&mut self) -> Result<(), Failure> {
        let mut survey = self.pool.survey(&self.seed)?;
        // A seed that comes back without its files is a cluster of its own.
        if !survey.layout.is_standalone && self.layout().node(survey.seed).is_none() {
            let seed = &self.seed;
            let others = self.survey.layout.nodes.iter().filter(|node| node.id != self.survey.seed);
            let mut surveys = others.filter_map(|node| self.pool.survey(&node.address).ok());
            let lost = || {
                Failure::new(format!("Node {seed} has left the cluster."))
                    .advise("Name another node.")
            };
            survey =
                surveys.find(|it| self.survey.layout.node(it.seed).is_some()).ok_or_else(lost)?;
            self.seed = survey.layout.node(survey.seed).map_or(seed, |node| &node.address).clone();
        }
        for (id, address) in &self.guests {
            if survey.layout.node(*id).is_none() {
                let (node, state) = self.pool.inspect_alone(address)?;
                survey.states.insert(node.id, state);
                survey.layout.nodes.push(node);
            }
        }
        survey.layout.nodes.compact_sort_by(|a, b| a.address.cmp(&b.address));
        self.survey = survey;
        Ok(())
    }

    /// Surveys the cluster again, with the differences between its nodes.
    ///
    /// # Errors
    /// Those of [`Session::refresh`].
    pub fn refresh_and_compare(&mut self) -> Result<(), Failure> {
        self.refresh()?;
        self.pool.compare(&mut self.survey, &|_| true);
        Ok(())
    }

    /// Surveys through this member from now on.
    pub(super) fn reseed(&mut self, id: NodeId) -> Result<(), Failure> {
        self.seed = self.node(id)?.address.clone();
        self.refresh()
    }

    /// Includes a node in all later surveys, whether or not it is a member.
    pub(super) fn invite(&mut self, id: NodeId, address: &Address) {
        self.guests.push((id, address.clone()));
    }

    /// Waits only briefly for the nodes that did not answer the latest survey.
    pub(super) fn expect_silence(&mut self) {
        let silent = self.layout().nodes.iter().filter(|node| self.survey.info(node.id).is_none());
        let silent = silent.map(|node| node.address.clone()).collect();
        self.pool.expect_silence(silent);
    }

    /// Surveys the members alone from now on.
    pub fn dismiss_guests(&mut self) {
        self.guests.clear();
    }

    /// Marks the session as a round of `apply --watch`, before it takes the lock.
    pub fn mark_as_watch(&mut self) {
        self.name += lock::WATCH_SUFFIX;
    }

    /// Keeps other commands and the balancer out until the session is dropped, and surveys again. A dry run takes no lock.
    ///
    /// # Errors
    /// Another command is running, or a node is too old.
    pub fn lock(&mut self) -> Result<(), Failure> {
        self.require_window()?;
        if !self.options.dry_run {
            let nodes =
                self.layout().nodes.iter().filter(|node| self.survey.info(node.id).is_some());
            let addresses: Vec<Address> = nodes.map(|node| node.address.clone()).collect();
            lock::acquire(&mut self.pool, &addresses, &self.name, self.options.timeout)?;
        }
        self.refresh()
    }

    fn require_window(&self) -> Result<(), Failure> {
        let mut nodes = self.layout().nodes.iter().filter(|_| !self.accepts_any_release);
        nodes.try_for_each(|node| {
            let version = self.survey.info(node.id).map_or("", |it| it.text("larder_version"));
            window::require(&node.address, version)
        })
    }

    /// Records whether a flag accepts a harm.
    pub fn accept(&mut self, harm: Harm, is_given: bool) {
        self.options.consents = self.options.consents.with(harm, is_given);
    }

    /// Returns the problems of a plan's risks as warnings.
    ///
    /// # Errors
    /// The operator has not agreed to one of them.
    pub fn require_consent(
        &self,
        risks: impl IntoIterator<Item = Risk>,
    ) -> Result<Vec<String>, Failure> {
        self.options.consents.require(self.named_consents.as_ref(), risks)
    }

    /// Runs a part of a command whose purpose implies further consents.
    pub(crate) fn with_consents<R>(
        &mut self,
        more: Consents,
        part: impl FnOnce(&mut Session) -> R,
    ) -> R {
        let given = self.options.consents;
        self.options.consents = given.and(more);
        let result = part(self);
        self.options.consents = given;
        result
    }

    /// Shows the plan, asks, and runs it.
    ///
    /// # Errors
    /// The operator declines, the cluster changes before the answer, or a step fails.
    pub fn execute(&mut self, plan: &Plan<'_>) -> Result<Outcome, Failure> {
        // Nodes that are to join have entered the survey since the lock was taken.
        self.require_window()?;
        if plan.tasks.is_empty() {
            return Ok(Outcome::NothingToDo);
        }
        let texts: Vec<&str> = plan.tasks.iter().map(|task| task.text.as_str()).collect();
        self.operator.show_plan(&texts, &plan.warnings);
        if self.options.dry_run {
            return Ok(Outcome::DryRun);
        }
        let (planned_on, asked) = (self.layout().clone(), Instant::now());
        if !self.operator.confirm("Go ahead?") {
            let failure = Failure::new("The plan was not confirmed.");
            return Err(failure.advise("Run the command again and answer yes, or add --yes."));
        }
        // While a person thinks, nodes may fail over or close idle connections.
        if asked.elapsed() > Duration::from_secs(1) {
            self.lock()?;
            let shape = |node: &Node| (node.id, node.role, node.slots.clone());
            if !planned_on.nodes.iter().map(shape).eq(self.layout().nodes.iter().map(shape)) {
                return Err(Failure::passing("The cluster has changed since the plan was made."));
            }
        }
        for (index, task) in plan.tasks.iter().enumerate() {
            self.steps_begun += 1;
            self.operator.begin_step(index + 1, texts.len(), &task.text);
            task.run(self)?;
        }
        Ok(Outcome::Done)
    }

    /// Surveys until `missing` returns `None`. Its sentence says what is still missing.
    ///
    /// # Errors
    /// The timeout passes while no sync or load makes progress.
    pub fn wait_until(
        &mut self,
        missing: impl Fn(&Survey) -> Option<String>,
    ) -> Result<(), Failure> {
        let timeout = self.options.timeout;
        self.wait_at_most(timeout, missing).map_or(Ok(()), |obstacle| {
            Err(Failure::new(format!("Gave up after {} s. {obstacle}", timeout.as_secs())).advise(
                "The nodes' logs tell why. Remove that cause, or raise --timeout if they only need more time. The command then \
                 continues where it stopped.",
            ))
        })
    }

    /// Like [`Session::wait_until`], but returns what is still missing after `limit`.
    pub fn wait_at_most(
        &mut self,
        limit: Duration,
        missing: impl Fn(&Survey) -> Option<String>,
    ) -> Option<String> {
        let (mut since, mut pause) = (Instant::now(), POLL_MIN);
        loop {
            let before = self.survey.clone();
            let obstacle = match self.refresh() {
                Ok(()) => missing(&self.survey)?,
                Err(failure) => failure.problem,
            };
            if conditions::has_advanced(&before, &self.survey) {
                since = Instant::now();
            } else if since.elapsed() >= limit {
                return Some(obstacle);
            }
            // A terminal shows only one line, so the progress comes first.
            let work = self.layout().long_work().into_iter().map(|it| it + " ");
            let text = format!("Waiting. {}{obstacle}", work.take(2).collect::<String>());
            self.operator.progress(&text);
            std::thread::sleep(pause);
            pause = (pause * 2).min(POLL_MAX);
        }
    }

    /// A node of the latest survey.
    ///
    /// # Errors
    /// It is not a member.
    pub fn node(&self, id: NodeId) -> Result<&Node, Failure> {
        self.layout()
            .node(id)
            .ok_or_else(|| Failure::passing(format!("Node {id} has left the cluster.")))
    }

    /// How long a node may be silent while it saves or flushes all its data.
    pub(crate) fn patience_for(&self, id: NodeId) -> Duration {
        self.options
            .timeout
            .saturating_add(self.survey.info(id).map_or(Duration::ZERO, Info::time_for_all_data))
    }

    /// The present primary of a node's shard. A failover may have replaced the one that a plan names.
    ///
    /// # Errors
    /// The node is not a member.
    pub fn primary_of(&self, id: NodeId) -> Result<NodeId, Failure> {
        Ok(self.node(id)?.primary().unwrap_or(id))
    }

    /// Sends one command to a node.
    ///
    /// # Errors
    /// The node is not a member or does not answer, or its reply is an error.
    pub fn call<W: AsRef<[u8]>>(&mut self, id: NodeId, words: &[W]) -> Result<Value, Failure> {
        let address = self.node(id)?.address.clone();
        Ok(self.pool.call(&address, words)?)
    }

    /// The value of an option on a node; `None` if the node has no such option.
    ///
    /// # Errors
    /// The node does not answer, or refuses CONFIG GET.
    pub fn option(&mut self, id: NodeId, name: &str) -> Result<Option<String>, Failure> {
        if let Some(value) = self.inherited.get(&id).and_then(|options| options.get(name)) {
            return Ok(Some(value.clone()));
        }
        let reply = self.call(id, &["CONFIG", "GET", name])?;
        Ok(replies::items(&reply).get(1).map(|value| replies::text(value).to_owned()))
    }

    /// Sends a command until the node accepts it, as long as `is_temporary` holds for its refusal.
    ///
    /// # Errors
    /// Another error, or the timeout.
    pub fn insist(
        &mut self,
        address: &Address,
        words: &[&str],
        is_temporary: impl Fn(&str) -> bool,
    ) -> Result<Value, Error> {
        let (mut begun, mut loaded) = (Instant::now(), None);
        loop {
            match self.pool.call(address, words) {
                Err(error)
                    if begun.elapsed() < self.options.timeout
                        && (error.has_code("LOADING")
                            || error.reply().is_some_and(&is_temporary))
                        && !self.is_replaced(address) =>
                {
                    self.operator.progress(&format!("Waiting. {error}"));
                    std::thread::sleep(POLL_MAX);
                    let info = self.pool.text(address, &["INFO", "persistence"]).ok();
                    let now =
                        info.and_then(|text| Info::parse(&text).number("loading_loaded_bytes"));
                    if now > std::mem::replace(&mut loaded, now) {
                        begun = Instant::now();
                    }
                }
                result => return result,
            }
        }
    }

    /// Whether another node answers at a member's address, as after the loss of its files.
    fn is_replaced(&mut self, address: &Address) -> bool {
        let is_listed = self.layout().nodes.iter().any(|node| node.address == *address);
        let answering = self.pool.inspect_alone(address);
        is_listed && answering.is_ok_and(|(node, _)| self.layout().node(node.id).is_none())
    }

    /// The member that an operator names by its address, its host name and port, or the start of its ID.
    ///
    /// # Errors
    /// No member has that name.
    pub fn find(&mut self, name: &str) -> Result<NodeId, Failure> {
        let nodes = &self.survey.layout.nodes;
        let mut by_id = nodes.iter().filter(|node| node.id.as_str().starts_with(name));
        if let (true, Some(node), None) = (name.len() >= ID_PREFIX_MIN, by_id.next(), by_id.next())
        {
            return Ok(node.id);
        }
        let found = name.parse::<Address>().ok().and_then(|address| {
            let answering = self.pool.inspect_alone(&address).ok().map(|(node, _)| node.id);
            let resolved = (address.host.as_str(), address.port).to_socket_addrs();
            let mut forms: Vec<Address> =
                resolved.into_iter().flatten().map(Address::from).collect();
            forms.push(address);
            let by_answer = nodes.iter().find(|node| Some(node.id) == answering);
            by_answer.or_else(|| nodes.iter().find(|node| forms.contains(&node.address)))
        });
        found.map(|node| node.id).ok_or_else(|| {
            Failure::new(format!("{name} is not a member of the cluster of {}.", self.seed)).advise(
                format!(
                    "`larder cluster status {}` lists the members' addresses and IDs.",
                    self.seed
                ),
            )
        })
    }

    /// Refuses nodes that run but cannot be inspected. A command cannot know what they hold, or whether they follow.
    ///
    /// # Errors
    /// There is such a node among the `wanted` ones.
    pub fn require_inspected(&self, wanted: impl Fn(&Node) -> bool) -> Result<(), Failure> {
        let mut nodes = self.layout().nodes.iter();
        let Some(node) = nodes.find(|node| node.health == Health::Unknown && wanted(node)) else {
            return Ok(());
        };
        let problem = conditions::silence(&self.survey, node.id).unwrap_or_default();
        if self.survey.state(node.id).is_some_and(|state| state.is_starting) {
            return Err(Failure::passing(problem));
        }
        Err(Failure::new(problem).advise(
            "It seems to run. Make it reachable from here with the same login, or stop it. Then run the command again.",
        ))
    }

    /// Refuses servers that are not in cluster mode.
    ///
    /// # Errors
    /// The seed is such a server.
    pub fn require_cluster(&self) -> Result<(), Failure> {
        if self.layout().is_standalone {
            let failure = Failure::new(format!("Node {} is not in cluster mode.", self.seed));
            return Err(failure.advise("Start it with `--cluster-enabled yes`."));
        }
        Ok(())
    }

    /// The address that the survey starts from.
    #[must_use]
    pub fn seed(&self) -> &Address {
        &self.seed
    }
}
