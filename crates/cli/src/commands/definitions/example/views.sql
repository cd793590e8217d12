-- A window view is updated by each put. This view has the features n_1h, n_7d and total_7d.
CREATE FEATURE VIEW card_activity AS
SELECT card, count(*) OVER last ('1h', '7d') AS n, sum(amount) OVER last ('7d') AS total
FROM payments GROUP BY card;

-- A scheduled view stores the result of any query. Each run sees the events before its $end.
CREATE FEATURE VIEW card_habits EVERY '1d' DELAY '1h' AS
SELECT card, median(amount) AS usual_amount FROM events(payments)
WHERE granary_event_time >= $end - interval '28 days' GROUP BY card;
