-- A feature service lists the inputs of a model, for serving and for training.
CREATE FEATURE SERVICE fraud (amount Fractional) AS
SELECT card_activity.*, card_habits.usual_amount, request.amount / card_habits.usual_amount AS times_usual;
