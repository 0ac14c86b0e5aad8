//! Requests that their homes renew in pages.

use super::*;
use crate::model::renewal::{PAGE_MAX, Page};

/// A controller whose only GPU is taken, and which has got so many full pages from home 2.
fn with_pages(pages: u64) -> TestScheduler {
    let mut scheduler = TestScheduler::new(vec![report(1, vec![gpu("a", "A100", 80)])]);
    scheduler.fleet[0].gpus[0].lease = Some(crate::model::report::testing::lease());
    let waiting = |seq| {
        let key = Some(OrderKey { term: Term(1), seq });
        let reason = WaitReason::Behind { ahead: 0, user_limit: None };
        (ResourceRequest { key, ..request(100 + seq, 1) }, seq, reason)
    };
    for number in 0..pages {
        let whole = (number * PAGE_MAX as u64..).take(PAGE_MAX).map(waiting).collect();
        send(&mut scheduler, Page { number, whole, ..Page::default() });
    }
    scheduler
}

fn send(scheduler: &mut TestScheduler, page: Page) -> Vec<Send> {
    scheduler.handle(Input::Received(node(2), Renewal::Page(page).into_message()))
}

/// Lists the first request, and returns whether the controller calls it missing.
fn is_first_missing(scheduler: &mut TestScheduler) -> bool {
    let listed = vec![(JobId::from_bits(100), Attempt(1), 0)];
    let sent = send(scheduler, Page { number: 9, listed, ..Page::default() });
    let answer = sent.iter().find_map(|Send(_, message)| Renewal::find(message));
    let Some(Renewal::Missing(9, missing)) = answer else { panic!("{sent:?}") };
    !missing.is_empty()
}

#[test]
fn a_slow_round_of_pages_loses_no_request_but_one_that_never_comes_does() {
    let mut scheduler = with_pages(4);
    scheduler.wait(Duration::from_secs(90));
    assert!(!is_first_missing(&mut scheduler));
    scheduler.wait(Duration::from_secs(200));
    assert_eq!(scheduler.controller.waiting(), 0);
}

#[test]
fn after_a_change_of_its_rights_a_home_sends_its_requests_whole() {
    let mut scheduler = with_pages(1);
    scheduler.controller.review_requests(node(3));
    assert!(!is_first_missing(&mut scheduler));
    scheduler.controller.review_requests(node(2));
    assert!(is_first_missing(&mut scheduler));
}
