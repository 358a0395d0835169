//! A site as its job runner sees it. Every wait is polled at each tick, and every effect ends the runner's tick.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use jobs::{Authority, CallError, ProposeError};
use model::{Applied, Command, JobId, NodeId, Secret, State, Timestamp, Uuid};
use parking_lot::Mutex;
use protocol::Failure;
use protocol::agent::{Call, Reply};

use super::Mutant;
use super::world::World;

const UNUSED: &str = "no operation on standby copies needs this";

pub struct Port {
    pub world: Arc<Mutex<World>>,
    pub site: usize,
}

impl Port {
    async fn next_tick(&self) {
        jobs::World::sleep(self, Duration::from_micros(1)).await;
    }

    async fn until(&self, holds: impl Fn(&World) -> bool + Send + Sync) {
        std::future::poll_fn(|context| {
            if holds(&self.world.lock()) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

#[async_trait]
impl jobs::World for Port {
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.world.lock().sites[self.site].view)
    }

    async fn changed(&self, seen: &Arc<State>) -> Arc<State> {
        self.until(|world| !Arc::ptr_eq(&world.sites[self.site].view, seen)).await;
        self.state()
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Applied>, ProposeError> {
        let outcome = self.world.lock().commit(self.site, commands);
        self.next_tick().await;
        outcome.map_err(ProposeError::Rejected)
    }

    async fn call(&self, _: NodeId, call: Call, _: Option<JobId>, _: Duration) -> Result<Reply, CallError> {
        let outcome = self.world.lock().execute(self.site, call);
        self.world.lock().check_copy(self.site);
        self.next_tick().await;
        outcome.map_err(CallError::Failed)
    }

    fn now(&self) -> Timestamp {
        self.world.lock().now(self.site)
    }

    async fn sleep(&self, duration: Duration) {
        let end = self.world.lock().tally.micros + duration.as_micros() as u64;
        self.until(|world| world.tally.micros >= end).await;
    }

    async fn await_marks(&self) {
        let mut world = self.world.lock();
        if !world.sites[self.site].has_surveyed && !world.has(Mutant::StartsBeforeReadingMarks) {
            world.read_marks(self.site);
        }
    }

    fn new_uuid(&self) -> Uuid {
        self.world.lock().new_uuid()
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn encrypt(&self, text: &str) -> Result<Secret, Failure> {
        Ok(Secret(text.into()))
    }

    fn reveal(&self, secret: &Secret) -> Result<String, Failure> {
        Ok(secret.0.clone())
    }

    async fn answers(&self, _: Ipv4Addr, _: u16) -> bool {
        false
    }

    fn check_certificates(&self) -> Vec<String> {
        Vec::new()
    }

    async fn enrol(&self, _: NodeId) -> Result<(), String> {
        Err(UNUSED.into())
    }

    async fn expel(&self, _: NodeId, _: Ipv4Addr) -> Result<Option<String>, String> {
        Err(UNUSED.into())
    }

    async fn resolve(&self, _: &str) -> Result<Ipv4Addr, String> {
        Err(UNUSED.into())
    }

    fn certify(&self, _: NodeId, _: &str) -> Result<String, String> {
        Err(UNUSED.into())
    }

    fn new_token(&self) -> Result<(String, String), String> {
        Err(UNUSED.into())
    }

    async fn new_key(&self) -> Result<Uuid, Failure> {
        Err(Failure::failed(UNUSED))
    }

    fn new_authority(&self) -> Result<Authority, Failure> {
        Err(Failure::failed(UNUSED))
    }

    async fn reencrypt(&self) -> Result<(), Failure> {
        Err(Failure::failed(UNUSED))
    }
}
