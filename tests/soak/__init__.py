"""A soak test: real nodes do varied work under faults, and must lose and repeat nothing.

Run it with `make test-soak`. The seed determines the work and the faults, but not their timing
relative to each other. Start reading at `__main__.py`.

    mesh.py           the nodes, their agents and their links
    broker.py         the nats-server
    database.py       PostgreSQL, and the agent that writes to it
    mailbox.py        reads the mail that a lost node has left there
    work.py           tasks, entries, erasures, copies and batches
    order_work.py     edits of shared records, called orders here, and their files
    stock_work.py     additions to counters, and queries
    sale_work.py      sends tasks that wait for a decision, called sales here, and answers them
    tree_work.py      writes and erases in a tree of sites, and removes its stolen nodes
    removal.py        removes a writer on some nodes, and checks what they report
    faults.py         kills, restarts, restores, and cut or slow links
    record.py         what the nodes confirmed, and the server that sees each run of a task
    orders.py         reads a node's orders and files
    checks.py         compares the nodes with the record
    order_checks.py   the same for orders and files
    stock.py          the same for counters and queries
    sales.py          the same for sales, and the agent that makes them
    tree.py           the same for the tree
    activity.py       fails a run in which a feature did no work
"""
