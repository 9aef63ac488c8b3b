//! The queries of `bench nexmark` as circuits, which were planned for this comparison.

use crate::events::{AUCTION, Auction, BID, Bid, DAY, EventRow, PERSON};
use crate::io::CircuitBuilder;
use anyhow::{Result, bail};
use dbsp::operator::Max;
use dbsp::utils::{Tup2, Tup3, Tup4, Tup5};
use dbsp::{CmpFunc, DBData};
use std::cmp::Ordering;

type Pair = Tup2<i64, i64>;
type Triple = Tup3<i64, i64, i64>;
/// Of all bids, and of each class of prices.
type Counts = Tup4<i64, i64, i64, i64>;

impl CircuitBuilder<'_> {
    /// q15 and q16. Each distinct value has a bit for each class, so two sets serve eight counts.
    fn statistics<G: DBData>(&self, group: fn(&EventRow) -> G) {
        let counts = |bits: i64, n: i64| Tup4(n, n * (bits & 1), n * (bits >> 1 & 1), n * (bits >> 2));
        let distinct = |column| {
            self.input(BID, &|r| Some((Tup2(group(r), r.int(column)), r.class())))
                .chain_aggregate(|bit, _| *bit, |bits, bit, _| bits | bit)
                .map_index(|(key, bits)| (key.0.clone(), *bits))
                .aggregate_linear_postprocess(move |bits| counts(*bits, 1), |sums: Counts| sums)
        };
        let add = move |old: Tup2<Counts, i64>, row: &Pair, n| {
            let (a, b) = (old.0, counts(row.0, n));
            Tup2(Tup4(a.0 + b.0, a.1 + b.1, a.2 + b.2, a.3 + b.3), old.1.max(row.1))
        };
        let totals = self
            .input(BID, &|r| {
                Some((group(r), Tup2(r.class(), r.time(5) % DAY / 60_000)))
            })
            .chain_aggregate(move |row, n| add(Default::default(), row, n), add);
        let both = distinct(0).join_index(&distinct(1), |key, a, b| Some((key.clone(), Tup2(*a, *b))));
        self.output(
            both.join_index(&totals, |key, a, b| Some((key.clone(), Tup2(*a, *b)))),
            |_, all| all.0.0.3,
        );
    }

    /// Builds the circuit of a query.
    pub fn query(&self, name: &str) -> Result<()> {
        let auctions = |only: Option<i64>| {
            self.input(AUCTION, &|r| {
                only.is_none_or(|c| c == r.int(8))
                    .then(|| (r.int(0), r.auction()))
            })
        };
        let bids = || self.input(BID, &|r| Some((r.int(0), r.bid())));
        match name {
            "q3" => {
                let sold = self.input(AUCTION, &|r| (r.int(8) == 10).then(|| (r.int(7), r.int(0))));
                let person = |r: &EventRow| (r.int(0), Tup3(r.text(1), r.text(4), r.text(5)));
                let people = self.input(PERSON, &|r| {
                    ["OR", "ID", "CA"].contains(&r.field(5)).then(|| person(r))
                });
                self.output(
                    sold.join_index(&people, |_, id, person| Some((*id, person.clone()))),
                    |id, _| *id,
                );
            }
            "q4" => {
                let open = self.input(AUCTION, &|r| {
                    Some((r.int(0), Tup3(r.time(5), r.time(6), r.int(8))))
                });
                let offers = self.input(BID, &|r| Some((r.int(0), Tup2(r.time(5), r.int(2)))));
                let in_time = |id: &i64, a: &Triple, b: &Pair| {
                    (a.0..=a.1).contains(&b.0).then_some((Tup2(*id, a.2), b.1))
                };
                let best = open
                    .join_index(&offers, in_time)
                    .chain_aggregate(|p, _| *p, |best, p, _| best.max(*p));
                let by_category = best.map_index(|(key, price)| (key.1, *price));
                self.output(
                    by_category
                        .aggregate_linear_postprocess(|p| Tup2(*p, 1i64), |sums: Pair| sums.0 / sums.1),
                    |_, mean| *mean,
                );
            }
            "q5" => {
                let panes = self.input(BID, &|r| Some((Tup2(r.time(5) / 2000, r.int(0)), 1i64)));
                let windows = panes
                    .flat_map_index(|(key, _)| [0, 1, 2, 3, 4].map(|back| (Tup2(key.0 - back, key.1), 1i64)));
                let counts = windows.aggregate_linear_postprocess(|one| *one, |n: i64| n);
                let most = counts.map_index(|(key, n)| (key.0, *n)).aggregate(Max);
                let most = most.map_index(|(window, n)| (Tup2(*window, *n), 0i64));
                let by_count = counts.map_index(|(key, n)| (Tup2(key.0, *n), key.1));
                self.output(
                    by_count.join_index(&most, |key, auction, _| Some((*auction, key.1))),
                    |_, count| *count,
                );
            }
            "q7" => {
                // The auction stands in the place of the price, which is the key.
                let by_price = self.input(BID, &|r| {
                    let mut bid = r.short_bid();
                    Some((std::mem::replace(&mut bid.0, r.int(0)), bid))
                });
                let prices = self.input(BID, &|r| Some((r.time(5) / 10_000 * 10_000 + 10_000, r.int(2))));
                let highest = prices.chain_aggregate(|p, _| *p, |best, p, _| best.max(*p));
                let ends = highest.map_index(|(end, price)| (*price, *end));
                self.output(
                    by_price.join_index(&ends, |p, b, end| {
                        (end - 10_000..=*end).contains(&b.1).then(|| (*p, b.clone()))
                    }),
                    |price, _| *price,
                );
            }
            "q8" => {
                let people = self.input(PERSON, &|r| Some((Tup2(r.int(0), r.time(6) / 10_000), r.text(1))));
                let sellers = self.input(AUCTION, &|r| Some((Tup2(r.int(7), r.time(5) / 10_000), 0i64)));
                self.output(
                    people
                        .distinct()
                        .join_index(&sellers.distinct(), |key, name, _| Some((*key, name.clone()))),
                    |key, _| key.0,
                );
            }
            "q9" => {
                let offers = self.input(BID, &|r| Some((r.int(0), r.short_bid())));
                let pairs = auctions(None).join_index(&offers, |id, a, b| {
                    (a.0..=a.1)
                        .contains(&b.1)
                        .then(|| (*id, Tup2(b.clone(), a.clone())))
                });
                let rank = |pair: &Tup2<Bid, Auction>| (pair.0.0, -pair.0.1);
                self.output(
                    pairs.chain_aggregate(
                        |pair, _| pair.clone(),
                        move |best, pair, _| {
                            if rank(pair) > rank(&best) {
                                pair.clone()
                            } else {
                                best
                            }
                        },
                    ),
                    |_, best| best.0.0,
                );
            }
            "q15" => self.statistics(|r| r.time(5) / DAY),
            "q16" => self.statistics(|r| Tup2(r.text(3), r.time(5) / DAY)),
            "q17" => {
                let add = |old: Tup5<Counts, i64, i64, i64, i64>, price: &i64, n: i64| {
                    let (c, p) = (old.0, *price);
                    let (low, high) = (n * i64::from(p < 10_000), n * i64::from(p >= 1_000_000));
                    let (counts, sum) = (
                        Tup4(c.0 + n, c.1 + low, c.2 + n - low - high, c.3 + high),
                        old.4 + n * p,
                    );
                    Tup5(
                        counts,
                        if c.0 == 0 { p } else { old.1.min(p) },
                        old.2.max(p),
                        sum / counts.0,
                        sum,
                    )
                };
                let prices = self.input(BID, &|r| Some((Tup2(r.int(0), r.time(5) / DAY), r.int(2))));
                self.output(
                    prices.chain_aggregate(move |p, n| add(Default::default(), p, n), add),
                    |_, all| all.3,
                );
            }
            "q18" => {
                let by_both = self.input(BID, &|r| Some((Tup2(r.int(0), r.int(1)), r.bid())));
                self.output(
                    by_both.chain_aggregate(
                        |b, _| b.clone(),
                        |last, b, _| if b.1 > last.1 { b.clone() } else { last },
                    ),
                    |_, bid| bid.0,
                );
            }
            "q19" => self.output(
                bids().topk_row_number_custom_order::<Dearest, _, _>(10, |rank, bid| Tup2(rank, bid.clone())),
                |_, ranked| ranked.1.0,
            ),
            "q20" => self.output(
                bids().join_index(&auctions(Some(10)), |id, b, a| {
                    Some((*id, Tup2(b.clone(), a.clone())))
                }),
                |_, pair| pair.0.0,
            ),
            _ => bail!("there is no circuit for {name}"),
        }
        Ok(())
    }
}

/// The order of q19.
struct Dearest;

impl CmpFunc<Bid> for Dearest {
    fn cmp(left: &Bid, right: &Bid) -> Ordering {
        right.cmp(left)
    }
}
