-- The 22 business questions of the TPC-H specification, with its validation parameters, written for this test.
-- They keep what is hard to plan: unordered comma lists, keys within OR, and correlated subqueries.

-- 1: Totals of shipped items by return flag and status.
SELECT l_returnflag, l_linestatus, SUM(l_quantity) AS quantity, SUM(l_extendedprice) AS gross,
  SUM(l_extendedprice * (1 - l_discount)) AS net, SUM(l_extendedprice * (1 - l_discount) * (1 + l_tax)) AS taxed,
  AVG(l_quantity) AS mean_quantity, AVG(l_extendedprice) AS mean_price, AVG(l_discount) AS mean_discount, COUNT(*) AS items
FROM lineitem
WHERE l_shipdate <= DATE '1998-12-01' - INTERVAL '90' DAY
GROUP BY l_returnflag, l_linestatus
ORDER BY l_returnflag, l_linestatus;

-- 2: The cheapest European suppliers of each brass part of size 15.
SELECT s_acctbal, s_name, n_name, p_partkey, p_mfgr, s_address, s_phone, s_comment
FROM part, supplier, partsupp, nation, region
WHERE p_size = 15 AND p_type LIKE '%BRASS' AND r_name = 'EUROPE'
  AND ps_partkey = p_partkey AND ps_suppkey = s_suppkey AND n_nationkey = s_nationkey AND r_regionkey = n_regionkey
  AND ps_supplycost = (
    SELECT MIN(ps_supplycost) FROM partsupp, supplier, nation, region
    WHERE r_name = 'EUROPE'
      AND ps_partkey = p_partkey AND ps_suppkey = s_suppkey AND n_nationkey = s_nationkey AND r_regionkey = n_regionkey)
ORDER BY s_acctbal DESC, n_name, s_name, p_partkey LIMIT 100;

-- 3: The most valuable orders that were not shipped on one day.
SELECT l_orderkey, SUM(l_extendedprice * (1 - l_discount)) AS net, o_orderdate, o_shippriority
FROM customer, orders, lineitem
WHERE o_custkey = c_custkey AND o_orderkey = l_orderkey
  AND c_mktsegment = 'BUILDING' AND o_orderdate < DATE '1995-03-15' AND l_shipdate > DATE '1995-03-15'
GROUP BY l_orderkey, o_orderdate, o_shippriority
ORDER BY net DESC, o_orderdate LIMIT 10;

-- 4: Orders of one quarter with a late item, by priority.
SELECT o_orderpriority, COUNT(*) AS late
FROM orders
WHERE EXISTS (SELECT * FROM lineitem WHERE o_orderkey = l_orderkey AND l_receiptdate > l_commitdate)
  AND o_orderdate >= DATE '1993-07-01' AND o_orderdate < DATE '1993-07-01' + INTERVAL '3' MONTH
GROUP BY o_orderpriority
ORDER BY o_orderpriority;

-- 5: Revenue within each Asian nation.
SELECT n_name, SUM(l_extendedprice * (1 - l_discount)) AS net
FROM customer, orders, lineitem, supplier, nation, region
WHERE r_name = 'ASIA' AND o_orderdate >= DATE '1994-01-01' AND o_orderdate < DATE '1994-01-01' + INTERVAL '1' YEAR
  AND o_custkey = c_custkey AND o_orderkey = l_orderkey AND s_suppkey = l_suppkey AND s_nationkey = c_nationkey
  AND n_nationkey = s_nationkey AND r_regionkey = n_regionkey
GROUP BY n_name
ORDER BY net DESC;

-- 6: What small discounts cost in one year.
SELECT SUM(l_discount * l_extendedprice) AS lost
FROM lineitem
WHERE l_quantity < 24 AND l_discount BETWEEN .06 - 0.01 AND .06 + 0.01
  AND l_shipdate >= DATE '1994-01-01' AND l_shipdate < DATE '1994-01-01' + INTERVAL '1' YEAR;

-- 7: Trade between France and Germany.
SELECT exporter, importer, shipped, SUM(net) AS total
FROM (
  SELECT s.n_name AS exporter, c.n_name AS importer, EXTRACT(YEAR FROM l_shipdate) AS shipped, l_extendedprice * (1 - l_discount) AS net
  FROM supplier, lineitem, orders, customer, nation s, nation c
  WHERE l_suppkey = s_suppkey AND l_orderkey = o_orderkey AND o_custkey = c_custkey
    AND s.n_nationkey = s_nationkey AND c.n_nationkey = c_nationkey
    AND l_shipdate BETWEEN DATE '1995-01-01' AND DATE '1996-12-31'
    AND (s.n_name = 'FRANCE' AND c.n_name = 'GERMANY' OR s.n_name = 'GERMANY' AND c.n_name = 'FRANCE')
) AS trade
GROUP BY exporter, importer, shipped
ORDER BY exporter, importer, shipped;

-- 8: Brazil's share of the American market for one type of part.
SELECT ordered, SUM(CASE WHEN exporter = 'BRAZIL' THEN net ELSE 0 END) / SUM(net) AS share
FROM (
  SELECT EXTRACT(YEAR FROM o_orderdate) AS ordered, l_extendedprice * (1 - l_discount) AS net, s.n_name AS exporter
  FROM part, supplier, lineitem, orders, customer, nation c, nation s, region
  WHERE p_type = 'ECONOMY ANODIZED STEEL' AND r_name = 'AMERICA' AND o_orderdate BETWEEN DATE '1995-01-01' AND DATE '1996-12-31'
    AND l_partkey = p_partkey AND l_suppkey = s_suppkey AND o_orderkey = l_orderkey AND c_custkey = o_custkey
    AND c.n_nationkey = c_nationkey AND r_regionkey = c.n_regionkey AND s.n_nationkey = s_nationkey
) AS market
GROUP BY ordered
ORDER BY ordered;

-- 9: Profit on green parts by nation and year.
SELECT exporter, ordered, SUM(profit) AS total
FROM (
  SELECT n_name AS exporter, EXTRACT(YEAR FROM o_orderdate) AS ordered, l_extendedprice * (1 - l_discount) - l_quantity * ps_supplycost AS profit
  FROM part, supplier, lineitem, partsupp, orders, nation
  WHERE p_name LIKE '%green%' AND l_partkey = p_partkey AND l_suppkey = s_suppkey AND l_partkey = ps_partkey AND l_suppkey = ps_suppkey
    AND l_orderkey = o_orderkey AND n_nationkey = s_nationkey
) AS items
GROUP BY exporter, ordered
ORDER BY exporter, ordered DESC;

-- 10: The customers who returned the most in one quarter.
SELECT c_custkey, c_name, SUM(l_extendedprice * (1 - l_discount)) AS lost, c_acctbal, n_name, c_address, c_phone, c_comment
FROM customer, orders, lineitem, nation
WHERE l_returnflag = 'R' AND o_orderdate >= DATE '1993-10-01' AND o_orderdate < DATE '1993-10-01' + INTERVAL '3' MONTH
  AND o_custkey = c_custkey AND o_orderkey = l_orderkey AND n_nationkey = c_nationkey
GROUP BY c_custkey, c_name, c_acctbal, n_name, c_address, c_phone, c_comment
ORDER BY lost DESC LIMIT 20;

-- 11: Parts that are a notable fraction of the stock in Germany.
SELECT ps_partkey, SUM(ps_availqty * ps_supplycost) AS stock
FROM partsupp, supplier, nation
WHERE n_name = 'GERMANY' AND s_suppkey = ps_suppkey AND n_nationkey = s_nationkey
GROUP BY ps_partkey
HAVING SUM(ps_availqty * ps_supplycost) > (
  SELECT SUM(ps_availqty * ps_supplycost) * 0.0001000000 FROM partsupp, supplier, nation
  WHERE n_name = 'GERMANY' AND s_suppkey = ps_suppkey AND n_nationkey = s_nationkey)
ORDER BY stock DESC;

-- 12: Late items by ship mode and urgency.
SELECT l_shipmode,
  SUM(CASE WHEN o_orderpriority = '1-URGENT' OR o_orderpriority = '2-HIGH' THEN 1 ELSE 0 END) AS urgent,
  SUM(CASE WHEN o_orderpriority <> '1-URGENT' AND o_orderpriority <> '2-HIGH' THEN 1 ELSE 0 END) AS other
FROM orders, lineitem
WHERE l_orderkey = o_orderkey AND l_shipdate < l_commitdate AND l_commitdate < l_receiptdate AND l_shipmode IN ('MAIL', 'SHIP')
  AND l_receiptdate >= DATE '1994-01-01' AND l_receiptdate < DATE '1994-01-01' + INTERVAL '1' YEAR
GROUP BY l_shipmode
ORDER BY l_shipmode;

-- 13: How many customers have each number of orders.
SELECT placed, COUNT(*) AS customers
FROM (
  SELECT c_custkey, COUNT(o_orderkey)
  FROM customer LEFT OUTER JOIN orders ON o_custkey = c_custkey AND o_comment NOT LIKE '%special%requests%'
  GROUP BY c_custkey
) AS counts (customer_key, placed)
GROUP BY placed
ORDER BY customers DESC, placed DESC;

-- 14: The percentage of one month's revenue that came from promotions.
SELECT 100.00 * SUM(CASE WHEN p_type LIKE 'PROMO%' THEN l_extendedprice * (1 - l_discount) ELSE 0 END)
  / SUM(l_extendedprice * (1 - l_discount)) AS percentage
FROM lineitem, part
WHERE p_partkey = l_partkey AND l_shipdate >= DATE '1995-09-01' AND l_shipdate < DATE '1995-09-01' + INTERVAL '1' MONTH;

-- 15: The supplier with the highest revenue in one quarter.
CREATE VIEW quarter_totals (seller, net) AS
SELECT l_suppkey, SUM(l_extendedprice * (1 - l_discount))
FROM lineitem
WHERE l_shipdate >= DATE '1996-01-01' AND l_shipdate < DATE '1996-01-01' + INTERVAL '3' MONTH
GROUP BY l_suppkey;
SELECT s_suppkey, s_name, s_address, s_phone, net
FROM supplier, quarter_totals
WHERE seller = s_suppkey AND net = (SELECT MAX(net) FROM quarter_totals)
ORDER BY s_suppkey;

-- 16: How many suppliers without complaints offer each kind of part.
SELECT p_brand, p_type, p_size, COUNT(DISTINCT ps_suppkey) AS suppliers
FROM partsupp, part
WHERE ps_partkey = p_partkey AND ps_suppkey NOT IN (SELECT s_suppkey FROM supplier WHERE s_comment LIKE '%Customer%Complaints%')
  AND p_size IN (3, 9, 14, 19, 23, 36, 45, 49) AND p_brand <> 'Brand#45' AND p_type NOT LIKE 'MEDIUM POLISHED%'
GROUP BY p_brand, p_type, p_size
ORDER BY suppliers DESC, p_brand, p_type, p_size;

-- 17: Yearly revenue from unusually small quantities. A second brand makes sure that a small scale has rows.
SELECT SUM(l_extendedprice) / 7.0 AS yearly
FROM lineitem, part
WHERE l_partkey = p_partkey AND p_brand IN ('Brand#23', 'Brand#42') AND p_container = 'MED BOX'
  AND l_quantity < (SELECT 0.2 * AVG(l_quantity) FROM lineitem WHERE p_partkey = l_partkey);

-- 18: Orders of more than 300 units.
SELECT c_name, c_custkey, o_orderkey, o_orderdate, o_totalprice, SUM(l_quantity) AS quantity
FROM customer, orders, lineitem
WHERE o_custkey = c_custkey AND l_orderkey = o_orderkey
  AND o_orderkey IN (SELECT l_orderkey FROM lineitem GROUP BY l_orderkey HAVING SUM(l_quantity) > 300)
GROUP BY c_name, c_custkey, o_orderkey, o_orderdate, o_totalprice
ORDER BY o_totalprice DESC, o_orderdate LIMIT 100;

-- 19: Revenue from three kinds of parts that were delivered by air and in person.
SELECT SUM(l_extendedprice * (1 - l_discount)) AS net
FROM lineitem, part
WHERE (l_partkey = p_partkey AND l_shipinstruct = 'DELIVER IN PERSON' AND l_shipmode IN ('AIR', 'AIR REG') AND p_brand = 'Brand#12'
    AND p_size BETWEEN 1 AND 5 AND l_quantity BETWEEN 1 AND 1 + 10 AND p_container IN ('SM BOX', 'SM CASE', 'SM PACK', 'SM PKG'))
  OR (l_partkey = p_partkey AND l_shipinstruct = 'DELIVER IN PERSON' AND l_shipmode IN ('AIR', 'AIR REG') AND p_brand = 'Brand#23'
    AND p_size BETWEEN 1 AND 10 AND l_quantity BETWEEN 10 AND 10 + 10 AND p_container IN ('MED BAG', 'MED BOX', 'MED PACK', 'MED PKG'))
  OR (l_partkey = p_partkey AND l_shipinstruct = 'DELIVER IN PERSON' AND l_shipmode IN ('AIR', 'AIR REG') AND p_brand = 'Brand#34'
    AND p_size BETWEEN 1 AND 15 AND l_quantity BETWEEN 20 AND 20 + 10 AND p_container IN ('LG BOX', 'LG CASE', 'LG PACK', 'LG PKG'));

-- 20: Canadian suppliers with an excess of forest parts.
SELECT s_name, s_address
FROM supplier, nation
WHERE n_nationkey = s_nationkey AND n_name = 'CANADA' AND s_suppkey IN (
  SELECT ps_suppkey FROM partsupp
  WHERE ps_partkey IN (SELECT p_partkey FROM part WHERE p_name LIKE 'forest%') AND ps_availqty > (
    SELECT 0.5 * SUM(l_quantity) FROM lineitem
    WHERE ps_partkey = l_partkey AND ps_suppkey = l_suppkey
      AND l_shipdate >= DATE '1994-01-01' AND l_shipdate < DATE '1994-01-01' + INTERVAL '1' YEAR))
ORDER BY s_name;

-- 21: Saudi suppliers who alone were late in an order with several suppliers.
SELECT s_name, COUNT(*) AS waits
FROM supplier, lineitem own, orders, nation
WHERE own.l_suppkey = s_suppkey AND own.l_orderkey = o_orderkey AND n_nationkey = s_nationkey
  AND n_name = 'SAUDI ARABIA' AND o_orderstatus = 'F' AND own.l_commitdate < own.l_receiptdate
  AND EXISTS (SELECT * FROM lineitem other WHERE other.l_orderkey = own.l_orderkey AND other.l_suppkey <> own.l_suppkey)
  AND NOT EXISTS (
    SELECT * FROM lineitem late
    WHERE late.l_orderkey = own.l_orderkey AND late.l_suppkey <> own.l_suppkey AND late.l_commitdate < late.l_receiptdate)
GROUP BY s_name
ORDER BY waits DESC, s_name LIMIT 100;

-- 22: Wealthy customers without orders, by country code.
SELECT code, COUNT(*) AS customers, SUM(c_acctbal) AS balance
FROM (
  SELECT SUBSTRING(c_phone FROM 1 FOR 2) AS code, c_acctbal
  FROM customer
  WHERE SUBSTRING(c_phone FROM 1 FOR 2) IN ('13', '17', '18', '23', '29', '30', '31')
    AND NOT EXISTS (SELECT * FROM orders WHERE c_custkey = o_custkey)
    AND c_acctbal > (
      SELECT AVG(c_acctbal) FROM customer
      WHERE SUBSTRING(c_phone FROM 1 FOR 2) IN ('13', '17', '18', '23', '29', '30', '31') AND c_acctbal > 0.00)
) AS idle
GROUP BY code
ORDER BY code;
