//! `Ingest`: converts messages to items of the router's stream of writes, and outcomes to messages.

use std::sync::Arc;

use futures::{Stream, StreamExt, TryStreamExt, stream};
use granary_proto::convert::{error_of_status, kind_code, status_of};
use granary_proto::v1;
use granary_proto::v1::ingest_item::Write;
use granary_router::{IngestItem, IngestOutcome, IngestWrite, Router, Session};
use granary_types::Error;
use tonic::{Status, Streaming};

use super::{messages, writes};

/// Writes a stream of items and returns their outcomes. The next message is read when there is room for its first item.
/// Everything runs on the background threads, so that reads do not wait while items are parsed and checked.
pub(super) fn run(
    router: &Router,
    messages: Streaming<v1::IngestRequest>,
) -> impl Stream<Item = Result<v1::IngestResponse, Status>> + Send + use<> {
    let items = messages
        .map_ok(|message| stream::iter(message.items.into_iter().map(Ok::<_, Error>)))
        .map_err(|status| error_of_status(&status))
        .try_flatten();
    let items = stream::try_unfold((items, router.clone()), async |(mut items, router)| {
        let Some(next) = items.try_next().await? else { return Ok(None) };
        Ok(Some((item(&router, next).await?, (items, router))))
    });
    let ingested = Box::pin(router.ingest(Box::pin(items)));
    let background = router.runtime().background();
    stream::unfold((ingested, background), async |(mut ingested, background)| {
        let next = async move {
            let outcomes = ingested.next().await?.map(response).map_err(|error| status_of(&error));
            Some((outcomes, ingested))
        };
        let (outcomes, ingested) = background.run(next).await?;
        Some((outcomes, (ingested, background)))
    })
}

/// Fails for records that cannot be read, because their number is unknown.
async fn item(router: &Router, item: v1::IngestItem) -> Result<IngestItem, Error> {
    let write = match item.write {
        Some(Write::Put(put)) => messages::parse_ingested_put(put).map(IngestWrite::Put),
        Some(Write::Delete(delete)) => messages::parse_delete(delete, None).map(IngestWrite::Delete),
        Some(Write::Records(records)) => {
            let records = Arc::new(writes::parse_records(router, records, None).await?);
            Ok(IngestWrite::Records { records, skipped: item.skipped_records })
        }
        None => Err(Error::invalid("an item is a put, a delete or records")),
    };
    Ok(IngestItem { number: item.number, write })
}

fn response(ingested: Vec<IngestOutcome>) -> v1::IngestResponse {
    let mut response = v1::IngestResponse::default();
    let mut session = Session::default();
    let mut numbers = Vec::with_capacity(ingested.len());
    for IngestOutcome { number, result, newer_event_time } in ingested {
        match result {
            Ok(written) => {
                let superseded =
                    newer_event_time.map(|newer_event_time| v1::SupersededWrite { number, newer_event_time });
                response.superseded.extend(superseded);
                session.merge(&written.session());
                numbers.push(number);
            }
            Err(error) => {
                let code = kind_code(error.kind).to_owned();
                response.refused.push(v1::IngestError { number, code, message: error.message });
            }
        }
    }
    response.written = ranges(numbers);
    if !response.written.is_empty() {
        response.session = session.to_token();
    }
    response
}

/// Combines numbers into the fewest ranges that contain no other numbers.
fn ranges(mut numbers: Vec<u64>) -> Vec<v1::NumberRange> {
    numbers.sort_unstable();
    let mut ranges: Vec<v1::NumberRange> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some(range) if range.last + 1 == number => range.last = number,
            _ => ranges.push(v1::NumberRange { first: number, last: number }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_contain_exactly_the_written_numbers() {
        let of = |numbers: &[u64]| -> Vec<_> {
            ranges(numbers.to_vec()).into_iter().map(|range| (range.first, range.last)).collect()
        };
        assert_eq!(of(&[]), []);
        assert_eq!(of(&[7, 3, 4, 5, 9, 8]), [(3, 5), (7, 9)]);
        assert_eq!(of(&[u64::MAX, 0]), [(0, 0), (u64::MAX, u64::MAX)]);
    }
}
