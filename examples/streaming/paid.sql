-- Joins orders with their payments that arrive within an hour. Without a payment, `paid` is NULL.
--
--   proffer stream try paid.sql --set orders=/tmp/orders.json --set payments=/tmp/payments.csv --set out=/tmp/paid
--
-- orders.json has a line such as {"id": 1, "customer": "Ada", "total": 19.90, "at": "2026-03-01T12:00:00Z"} for each order, and
-- payments.csv begins with the line order_id,amount,at.

-- `bounded` lets the job end when the files are read. Without it they are followed.
CREATE SOURCE orders (
  id BIGINT, customer VARCHAR, total DECIMAL(10, 2), at TIMESTAMP,
  WATERMARK FOR at AS at - INTERVAL '1' MINUTE
) WITH (connector = 'files', path = '${orders}', bounded = TRUE);

CREATE SOURCE payments (
  order_id BIGINT, amount DECIMAL(10, 2), at TIMESTAMP,
  WATERMARK FOR at AS at - INTERVAL '1' MINUTE
) WITH (connector = 'files', path = '${payments}', format = 'csv', header = TRUE, bounded = TRUE);

CREATE SINK paid WITH (connector = 'files', path = '${out}', timestamps = 'iso');

-- The time bounds in the condition limit how long an order is kept in the join's state.
INSERT INTO paid
SELECT o.id, o.customer, o.total, p.amount AS paid, p.at
FROM orders AS o
LEFT JOIN payments AS p ON p.order_id = o.id AND p.at BETWEEN o.at AND o.at + INTERVAL '1' HOUR;
