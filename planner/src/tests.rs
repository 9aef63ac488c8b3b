//! What is planned again, and what is not.
#![allow(clippy::unwrap_used)]

use super::*;

fn script(rows: usize) -> String {
    format!(
        "CREATE TABLE t (k INT) WITH ('connector' = 'datagen', 'number-of-rows' = '{rows}');
         CREATE TABLE s (k INT) WITH ('connector' = 'blackhole'); INSERT INTO s SELECT k FROM t"
    )
}

#[tokio::test]
async fn a_job_is_planned_once_until_others_need_its_room() {
    let planner = Planner::new(holdfast_connectors::registry());
    let draft = planner.draft(script(1), Configuration::new()).await.unwrap();
    planner.keep(&script(1), &draft);
    let settings = &draft.graph.settings;
    let of_job = async |rows| planner.of_job(&script(rows), settings).await.unwrap().graph;
    assert!(Arc::ptr_eq(&of_job(1).await, &draft.graph));
    let (first, second) = tokio::join!(of_job(2), of_job(2));
    assert!(Arc::ptr_eq(&first, &second));
    (3..=PLANS_KEPT_MAX + 1).for_each(|rows| planner.keep(&script(rows), &draft));
    assert!(Arc::ptr_eq(&of_job(2).await, &first));
    assert!(!Arc::ptr_eq(&of_job(1).await, &draft.graph));

    assert!(matches!(
        planner.of_job("SELEKT", settings).await,
        Err(NoPlan::Refused(_))
    ));
    assert!(planner.kept.lock().iter().all(|kept| kept.sql != "SELEKT"));
}
