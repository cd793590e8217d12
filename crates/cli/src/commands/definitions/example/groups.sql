-- A feature group stores what you write: the latest record of each key, and the history.
CREATE FEATURE GROUP payments (
  id String KEY,
  paid_at Timestamp EVENT TIME,
  card String,
  amount Fractional COMMENT 'Including tax'
) WITH (owner = 'risk', description = 'Payments by card')
EXPECT (amount >= 0 else refuse);
