//! `cargo xtask check search`: random schemas, documents, queries and pipelines in dialects 1 to 3.
//!
//! One server must give the replies of the reference, and three shards those of the one server. Without a reference, the replies
//! that it gave to the first cases of one seed are compared by their digests. No reply is excused: the generators leave out the
//! differences that tests/search/README.md lists, and say so where they do. For a few cases of long runs,
//! [`corrections`] has the right reply.

mod cases;
mod corrections;
mod dice;
mod outcome;
mod pipelines;
mod queries;
mod scene;

use anyhow::{Result, ensure};
use larder_checks::{Subject, reference, servers};
use larder_testing::Client;
use xtask::foreign;

use self::cases::Case;
use self::dice::Dice;
use self::outcome::{Outcome, Strictness};
use self::scene::Scene;

/// One line of digests for each scene.
const RECORDING: &str = "tests/search/replies.txt";
const RECORDED_SEED: u64 = 1;
const RECORDED_QUERIES: usize = 4000;
const QUERIES_PER_SCENE: usize = 100;
const SHOWN_MAX: usize = 30;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// The number of queries.
    #[arg(long, default_value_t = RECORDED_QUERIES)]
    queries: usize,
    /// The seed of the random choices.
    #[arg(long, default_value_t = RECORDED_SEED)]
    seed: u64,
    /// Store the replies of $LARDER_REFERENCE. Do so after every change of the generators.
    #[arg(long, conflicts_with_all = ["queries", "seed"])]
    record: bool,
    /// Leave out the three shards.
    #[arg(long)]
    alone: bool,
}

#[derive(Default)]
struct Tally {
    with_reference: usize,
    with_shards: usize,
    with_rows: usize,
    corrected: usize,
    differences: usize,
}

/// Fails if any reply differs.
pub fn run(args: &Args) -> Result<()> {
    let (program, path) = (args.subject.tested(), foreign::root().join(RECORDING));
    let server = servers::start(&program, &[])?;
    let cluster = (!args.alone)
        .then(|| servers::forwarding_setup(&program).cluster(3, 0).try_start())
        .transpose()?;
    let mut entries = Vec::new();
    for node in cluster.iter().flat_map(|cluster| cluster.iter()) {
        entries.push(Client::try_to(servers::open_forwarding_port(node)?)?);
    }
    let reference = (args.record || reference::program().is_some())
        .then(|| reference::start(&[]))
        .transpose()?;
    let mut recorded = Vec::new();
    if let Some(reference) = &reference {
        // On a busy machine it would return partial results.
        reference.try_ask("FT.CONFIG SET TIMEOUT 0")?;
    } else if args.seed == RECORDED_SEED {
        recorded.extend(std::fs::read_to_string(&path)?.split_whitespace().map(str::to_owned));
        ensure!(
            recorded.len() == RECORDED_QUERIES,
            "{RECORDING} is incomplete; run this check with --record"
        );
    }
    let (dice, mut tally, mut recording) = (Dice::new(args.seed), Tally::default(), String::new());
    for first in (0..args.queries).step_by(QUERIES_PER_SCENE) {
        let scene = Scene::new(&dice);
        let cases: Vec<Case> = (0..QUERIES_PER_SCENE).map(|_| Case::new(&dice, &scene)).collect();
        let ours = play(&mut [server.try_connect()?], &scene, &cases)?;
        let theirs = reference
            .as_ref()
            .map(|it| play(&mut [it.try_connect()?], &scene, &cases))
            .transpose()?;
        let sharded = cluster.as_ref().map(|_| play(&mut entries, &scene, &cases)).transpose()?;
        for (at, (case, ours)) in cases.iter().zip(&ours).enumerate() {
            let own = ours.text(case.strictness);
            tally.with_rows += usize::from(ours.has_rows());
            let (number, own_digest) = (first + at, outcome::digest(&own));
            if let Some(digest) = corrections::find(args.seed, number) {
                tally.corrected += 1;
                let other = format!("Case {number} differs from its entry in corrections.rs.");
                tally.judge(own_digest == digest, &scene, case, &own, &other);
            } else if let Some(theirs) = &theirs {
                let expected = theirs[at].text(case.strictness);
                recording += &outcome::digest(&expected);
                recording.push(if at + 1 == cases.len() { '\n' } else { ' ' });
                tally.with_reference += 1;
                let other =
                    format!("reference: {expected}\nCase {number}, Larder's digest {own_digest}");
                tally.judge(own == expected, &scene, case, &own, &other);
            } else if let Some(digest) = recorded.get(number) {
                tally.with_reference += 1;
                tally.judge(
                    own_digest == *digest,
                    &scene,
                    case,
                    &own,
                    "The recorded reply differs. Set LARDER_REFERENCE to see it.",
                );
            }
            if let Some(sharded) = &sharded {
                let strictness =
                    if case.is_ranked_by_score { case.strictness } else { Strictness::Whole };
                let (own, other) = (ours.text(strictness), sharded[at].text(strictness));
                tally.with_shards += 1;
                tally.judge(own == other, &scene, case, &own, &format!("3 shards:  {other}"));
            }
        }
    }
    if args.record {
        std::fs::write(path, recording)?;
    }
    let Tally { with_reference, with_shards, with_rows, corrected, differences } = tally;
    println!(
        "Compared {with_reference} replies with the reference's, {corrected} with corrections of those, and {with_shards} with those of \
         three shards. {with_rows} had rows."
    );
    ensure!(differences == 0, "{differences} replies differ with the seed {}", args.seed);
    ensure!(
        with_reference + with_shards > 0 && with_rows > args.queries / 2,
        "too little was compared"
    );
    Ok(())
}

/// Sets a scene, and runs its cases. The connections take turns, also in reading one cursor.
fn play(clients: &mut [Client], scene: &Scene, cases: &[Case]) -> Result<Vec<Outcome>> {
    clients.rotate_left(1);
    clients[0].try_ask(cases::words(&scene.definition))?;
    clients[0].try_pipeline(&scene.writes)?;
    let replies = clients[0].try_pipeline_any(cases.iter().map(|case| &case.words))?;
    let mut outcomes = Vec::new();
    for (case, reply) in cases.iter().zip(replies) {
        outcomes.push(Outcome::read(case.shape, reply, &mut |cursor| {
            clients.rotate_left(1);
            Ok(clients[0].try_ask(format!("FT.CURSOR READ i {cursor}"))?)
        })?);
    }
    clients[0].try_ask("FT.DROPINDEX i")?;
    clients[0].try_pipeline(scene::keys().map(|key| format!("DEL {key}")))?;
    Ok(outcomes)
}

impl Tally {
    fn judge(&mut self, agrees: bool, scene: &Scene, case: &Case, own: &str, other: &str) {
        self.differences += usize::from(!agrees);
        if !agrees && self.differences <= SHOWN_MAX {
            println!("{}\n{case}\nLarder:    {own}\n{other}\n", scene.definition);
        }
    }
}
