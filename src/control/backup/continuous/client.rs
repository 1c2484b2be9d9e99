//! [`DestinationClient`]: one worker's access to the destination of the continuous backup. Before it uses the destination, it checks the *marker object*, which names the cluster that the destination belongs to.

use super::objects::{self, Contents, Recipients, Row};
use super::shipping::{Job, Shipping, Worker};
use super::{Destination, Failure, Kind, Plan, failure};
use quorate_core::base::lock;
use quorate_replica::snapshots::{PIECE_BYTES, Pace};
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env;
use std::sync::Arc;

struct Connection {
    plan: Plan,
    destination: Destination,
    recipients: Recipients,
}

pub(super) struct DestinationClient {
    pub shipping: Arc<Shipping>,
    job: Job,
    connection: Option<Connection>,
    /// Whether the marker object is known to name this cluster. False after a failure, until it has been read
    /// again.
    is_claimed: bool,
    /// The buffer of the last object. Allocating one per object would cost as much in page faults as the
    /// encryption does.
    sealed: Vec<u8>,
    pace: Arc<Pace>,
}

impl DestinationClient {
    pub fn new(shipping: Arc<Shipping>, job: Job) -> DestinationClient {
        let pace = Arc::new(Pace::new(0, shipping.access.directory.storage().disk.sync_delay.clone()));
        DestinationClient { shipping, job, connection: None, is_claimed: false, sealed: Vec::new(), pace }
    }

    fn worker(&self) -> &Worker {
        self.shipping.worker(self.job)
    }

    /// Whether requests cost money. Assumed true before the first request.
    pub fn is_metered(&self) -> bool {
        self.connection.as_ref().is_none_or(|it| !it.destination.is_directory())
    }

    /// Makes the next request check the destination's marker object first.
    pub fn distrust(&mut self) {
        self.is_claimed = false;
    }

    /// Frees the memory that only a busy cluster needs.
    pub fn shrink(&mut self) {
        self.sealed = Vec::new();
    }

    fn connect(&mut self) -> Result<Connection, Failure> {
        let plan = &lock(&self.shipping.ledger).plan.clone();
        if let Some(connection) = self.connection.take().filter(|it| it.plan == *plan) {
            return Ok(connection);
        }
        self.is_claimed = false;
        let destination = Destination::parse(&plan.to, plan.credentials_file.as_deref())?;
        Ok(Connection { plan: plan.clone(), destination, recipients: Recipients::parse(&plan.recipients)? })
    }

    /// Runs a blocking request, after checking the marker object unless `is_claimed`. If that object was
    /// missing or wrong, the whole destination is marked as unverified.
    async fn with<T>(
        &mut self,
        request: impl FnOnce(&Connection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.shipping.is_stopped() {
            return Err(failure(Kind::Unhealthy, "the backup has stopped"));
        }
        let (connection, shipping) = (self.connect()?, &self.shipping);
        let (destination, is_claimed) = (&connection.destination, self.is_claimed);
        self.worker().busy_ms.set(now_ms());
        let claim_and_request = || {
            if !is_claimed && destination.reclaim(&shipping.cluster())? {
                shipping.doubt();
            }
            request(&connection)
        };
        let outcome = env::block(destination.simulated_latency(), claim_and_request).await;
        self.worker().busy_ms.set(0);
        if outcome.as_ref().is_err_and(|why| why.kind == Kind::Usage) {
            shipping.doubt();
        }
        (self.connection, self.is_claimed) = (Some(connection), outcome.is_ok());
        outcome
    }

    /// Makes one request to the destination.
    pub async fn request<T>(
        &mut self,
        call: impl FnOnce(&Destination) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.with(|connection| call(&connection.destination)).await
    }

    /// The rows in the header of a log object. A missing or damaged object has none.
    pub async fn rows_of(&mut self, name: &str) -> Result<Vec<Row>, Failure> {
        match self.request(|destination| objects::read_header(destination, name)).await {
            Err(why) if objects::is_unusable(&why) => Ok(Vec::new()),
            header => Ok(header?.rows),
        }
    }

    /// Encodes an object, encrypts it if the plan has keys, and uploads it.
    pub async fn put(&mut self, name: &str, contents: Contents, payload: &[u8]) -> Result<(), Failure> {
        let mut sealed = std::mem::take(&mut self.sealed);
        let (shipping, pace) = (self.shipping.clone(), self.pace.clone());
        // A quarter of the buffer for unshipped entries is in use only if the backup falls behind.
        let urgent_bytes = lock(&shipping.ledger).plan.buffer_bytes / 4;
        let is_urgent = || urgent_bytes < shipping.access.directory.storage().unshipped_bytes.get();
        let next_piece = || if !is_urgent() && pace.give_way() { PIECE_BYTES } else { usize::MAX };
        let put = self.with(|Connection { destination, recipients, .. }| {
            recipients.seal(name, contents, payload, &mut sealed);
            destination.put_in_pieces(name, &sealed, &next_piece)
        });
        put.await?;
        self.worker().sent_bytes.add(sealed.len() as u64);
        self.sealed = sealed;
        Ok(())
    }

    pub async fn delete(&mut self, name: &str) -> Result<(), Failure> {
        self.request(|destination| destination.delete(name)).await
    }

    /// Records the outcome in the status.
    pub fn note<T>(&self, outcome: Result<T, Failure>) -> Option<T> {
        self.shipping.failures.add(outcome.is_err().into());
        *lock(&self.worker().error) = outcome.as_ref().err().map(ToString::to_string);
        outcome.ok()
    }
}
