//! The operator's commands. Each runs the production control plane in a simulated process, as `quorate ctl` does in a real one.

use crate::full::node::{admin_token, operator_key};
use quorate_catalog::Catalog;
use quorate_catalog::change::{self, Change, ChangeError};
use quorate_consensus::bft::EpochCertificate;
use quorate_control::backup::take::{self, Taken};
use quorate_control::healing::spares;
use quorate_control::members::survey::{Survey, Target};
use quorate_control::members::{Control, Failure, Joiner, Kind, Options, Request, Signer, Stopped};
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::with_key;
use std::cell::{Cell, RefCell};
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

/// `--wait`.
const WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(in crate::full) enum Command {
    Submit(Request),
    DryRun(Request),
    /// Creates or drops a class.
    Groups(change::Request),
    Backup {
        allows_missing: bool,
    },
    AddSpare(Joiner),
    /// Keeps the spare ready until automatic healing has used it.
    AwaitHealing,
}

pub(super) enum Done {
    Plain,
    /// Finished with a warning of data loss.
    Warned,
    Backup(Box<Taken>, Vec<u8>),
}

/// The state that an operator's process shares with the simulator.
#[derive(Default)]
pub(super) struct Terminal {
    /// `--accept-data-loss`.
    pub accepts_loss: bool,
    /// Whether the process has `operator.token`. Here its key is the operator's key.
    pub has_token_key: bool,
    /// The epoch certificates and the catalog for the new node's `charter_file`.
    pub charter: RefCell<Option<(Vec<EpochCertificate>, Option<Catalog>)>>,
    pub result: Cell<Option<Result<Done, Stopped>>>,
}

impl Command {
    /// The name of the only class that must stay on the nodes named at its creation. Other classes may move,
    /// because random runs lose one node after another, and need healing to refill their classes.
    pub const CONFINED_CLASS: &str = "confined";

    pub fn name(&self) -> &'static str {
        match self {
            Command::Submit(request) => match request {
                Request::Add(..) => "add",
                Request::Promote(_) => "promote",
                Request::Remove(_) => "remove",
                Request::Replace(..) => "replace",
                Request::Class(..) => "move",
                Request::RotateKeys(_) => "rotate",
                Request::Switch(..) => "switch",
                Request::Drain { .. } => "drain",
                Request::Quota(..) => "quota",
                Request::Resize { .. } => "resize",
                Request::Rebalance => "rebalance",
                Request::Resume => "resume",
                Request::Cancel => "cancel",
                _ => "edit",
            },
            Command::DryRun(_) => "dry run",
            Command::Groups(change::Request::Create(_)) => "create",
            Command::Groups(_) => "drop",
            Command::Backup { .. } => "backup",
            Command::AddSpare(_) => "add spare",
            Command::AwaitHealing => "heal",
        }
    }

    pub(super) fn joiner(&self) -> Option<&Joiner> {
        match self {
            Command::Submit(Request::Add(new, _) | Request::Replace(_, new)) | Command::AddSpare(new) => {
                Some(new)
            }
            _ => None,
        }
    }

    pub(super) async fn run(
        &self,
        config: &Resolved,
        addresses: &[String],
        terminal: &Terminal,
    ) -> Result<Done, Stopped> {
        let admitted = |certificates: &[EpochCertificate], catalog: Option<&Catalog>| {
            terminal.charter.replace(Some((certificates.to_vec(), catalog.cloned())));
            Ok(())
        };
        let token =
            if terminal.has_token_key { with_key(&admin_token(), &operator_key()) } else { admin_token() };
        let control = Control {
            endpoints: addresses,
            signer: Signer::Key(Arc::new(operator_key())),
            admitted: Some(&admitted),
            ..Control::new(config, Access::plain().with_token(token), WAIT)
        };
        let interrupted = |failure| Stopped { failure, has_begun: true };
        match self {
            Command::Submit(request) | Command::DryRun(request) => {
                let options = Options {
                    dry_run: matches!(self, Command::DryRun(_)),
                    accept_data_loss: terminal.accepts_loss,
                    ..Options::default()
                };
                let warnings = control.submit(request, &options).await?.plan.warnings;
                if warnings.iter().any(|warning| warning.ends_with("if it returns")) {
                    return Ok(Done::Warned);
                }
            }
            Command::Groups(request) => {
                change_groups(&control, request, terminal.accepts_loss).await.map_err(interrupted)?
            }
            &Command::Backup { allows_missing } => {
                let access = &control.access;
                let request = take::Request { addresses, config: Some(config), access, allows_missing };
                let mut file = Cursor::new(Vec::new());
                let taken = take::take(&request, &mut file, &mut ()).await?;
                return Ok(Done::Backup(Box::new(taken), file.into_inner()));
            }
            Command::AddSpare(new) => {
                let notes = spares::add(&control, new).await.map_err(interrupted)?;
                // This note means that the command must be repeated after the other operator's change.
                if let Some(message) = notes.into_iter().find(|note| note.contains("is unfinished")) {
                    return Err(interrupted(Failure { kind: Kind::ServerError, message }));
                }
            }
            Command::AwaitHealing => {
                spares::renew(&control).await;
                env::sleep(WAIT / 2).await;
                for address in addresses {
                    let client = env::Client::new(address, WAIT / 8, &control.access);
                    // Report a warning if healing has raised an alert and now waits for `--accept-data-loss`.
                    // Ask for the current reason separately, because an incident alerts only once, and its
                    // reason can change afterwards.
                    if client
                        .get("/audit?local&after=0")
                        .await
                        .is_ok_and(|it| it.body.contains("needs attention"))
                        && client.get("/healing").await.is_ok_and(|it| it.body.contains("--accept-data-loss"))
                    {
                        return Ok(Done::Warned);
                    }
                }
            }
        }
        Ok(Done::Plain)
    }
}

async fn change_groups(
    control: &Control<'_>,
    request: &change::Request,
    accepts_loss: bool,
) -> Result<(), Failure> {
    let adds_byzantine =
        matches!(request, change::Request::Create(new) if new.protocol.capabilities().is_byzantine());
    let target = Target { addresses: control.endpoints, config: control.config, access: &control.access };
    let survey = Survey::take(&target, adds_byzantine, WAIT).await?;
    let named_nodes = request.named_nodes().filter(|_| request.name() == Command::CONFINED_CLASS);
    let placed = request.clone().placed(&survey.catalog, &survey.nodes)?;
    let mut change = Change::new(placed, survey.cluster.clone())?
        .among(survey.nodes.clone())?
        .with_named_nodes(named_nodes)
        .accepting_loss(accepts_loss);
    let driver = control.catalog_driver(&survey).await?;
    match driver.apply(&mut change, driver.believe(survey.catalog)?).await {
        // An earlier attempt dropped the class without reporting it, or the class was never created.
        Err(why) if why.message == ChangeError::NoSuchClass(request.name().into()).to_string() => Ok(()),
        result => result.map(drop),
    }
}
