"""Scores payments for fraud, with windows and expressions that are defined once for training and serving.

Run it with `python examples/fraud.py`. It starts a local server and makes up a month of payments.
"""

from collections.abc import Callable

import numpy as np
import pandas as pd

import granary_client as granary

CARDS, PAYMENTS, THEFTS = 100, 3_000, 30
FEATURES = """
    CREATE FEATURE VIEW cards AS SELECT card,
      count(*) OVER last ('10m') AS n,
      approx_distinct(shop) OVER last ('24h') AS shops,
      avg(amount) OVER last ('30d') AS mean
    FROM payments GROUP BY card;

    CREATE FEATURE SERVICE fraud (amount Fractional) AS
    SELECT cards.n_10m, cards.shops_24h, coalesce(ln(request.amount / cards.mean_30d), 0) AS surprise;
"""

Model = Callable[[np.ndarray], np.ndarray]


def make_payments() -> pd.DataFrame:
    """Ordinary payments, and thefts: a stolen card pays four large amounts within minutes."""
    random = np.random.default_rng(1)
    count = PAYMENTS + THEFTS
    rows = pd.DataFrame({"card": random.integers(CARDS, size=count), "age": random.uniform(3_600, 30 * 86_400, count)})
    rows["is_fraud"] = rows.index < THEFTS
    rows = rows.loc[rows.index.repeat(np.where(rows["is_fraud"], 4, 1))].reset_index(drop=True)
    age = (rows.pop("age") + random.uniform(0, 300, len(rows))).round()
    return rows.assign(
        id=rows.index,
        paid_at=pd.Timestamp.now("UTC") - pd.to_timedelta(age, unit="s"),
        shop=random.integers(500, size=len(rows)),
        amount=(random.lognormal(3, 0.6, len(rows)) * np.where(rows["is_fraud"], 5, 1)).round(2),
    )


def train(x: np.ndarray, y: np.ndarray) -> Model:
    """Stands for your library: a logistic regression by gradient descent."""
    weights, bias = np.zeros(x.shape[1]), 0.0

    def predict(x: np.ndarray) -> np.ndarray:
        return np.asarray(1 / (1 + np.exp(-x @ weights - bias)))

    for _ in range(2_000):
        error = predict(x) - y
        weights, bias = weights - x.T @ error / len(y), bias - error.mean()
    return predict


def score(store: granary.Store, model: Model, payment: dict[str, object]) -> float:
    """Scores a payment, and then stores it, so that it counts for the card's next payment."""
    x = store.features("fraud", {"card": payment["card"]}, inputs={"amount": payment["amount"]}).numpy()
    store.feature_group("payments").put({**payment, "paid_at": pd.Timestamp.now("UTC")}, wait_for_views=True)
    return float(model(x)[0])


def main() -> None:
    with granary.dev() as store:
        labels = make_payments()
        payments = labels.drop(columns="is_fraud")
        store.create_feature_group("payments", payments, record_identifier="id", event_time="paid_at").put(payments)
        store.define(FEATURES)

        rows = store.training_set(labels, service="fraud", cut_off="paid_at")
        model = train(rows.drop(columns=labels.columns).to_numpy(float), rows["is_fraud"].to_numpy())

        for number, amount in enumerate([20.0, 150.0, 180.0]):
            chance = score(store, model, {"id": len(labels) + number, "card": 7, "shop": number, "amount": amount})
            print(f"{amount:.2f} is {'declined' if chance > 0.5 else 'accepted'}")


if __name__ == "__main__":
    main()
