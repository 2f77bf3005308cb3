use super::*;

#[tokio::test]
async fn startup_permit_is_awaited_and_expires() {
    let fixture = Fixture::new(basic_spec(), |_, _| {});
    let Permits { pod_startups: startups, container_starts: starts, .. } = &fixture.context.permits;
    let available = |permits: &tokio::sync::Semaphore| permits.available_permits() as u32;
    let (permits, startup_permits) = (available(startups), startups.try_acquire_many(available(startups)));
    // Hold the container start permits too, so that the pod blocks after it has taken its startup permit.
    let start_permits = starts.try_acquire_many(available(starts));
    tokio::task::yield_now().await;
    assert!(!fixture.tmp.path().join("agent/pods/u").exists());
    drop(startup_permits);
    assert_eq!(available(startups), permits - 1, "the pod takes the first free permit");
    assert!(timeout(DEADLINE, startups.acquire_many(permits)).await.is_ok(), "a blocked pod releases its permit");
    drop(start_permits);
    fixture.ready().await;
}

#[tokio::test]
async fn startup_permit_is_released_after_first_container() {
    let fixture = Fixture::new(basic_spec(), |_, _| {});
    let permits = fixture.context.permits.pod_startups.available_permits();
    fixture.ready().await;
    assert_eq!(fixture.context.permits.pod_startups.available_permits(), permits);
}
