"""The jobs of the table's rows. Each sets a cluster up for a size, and does its work inside `cluster.measure()`."""
