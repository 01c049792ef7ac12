package fsm

import "github.com/cairn-storage/cairn"

// Each actor retains its newest requestsKept idempotency tokens. maxRequests bounds the sum. Before
// tenancyVersion, requestsKept bounded the sum.
const (
	requestsKept = 65536
	maxRequests  = 2 * requestsKept
)

// request remembers what a command with an idempotency token did, so that a retry gets the same answer. Commands that were
// refused are not remembered: they changed nothing, and a retry may find that the reason is gone.
type request struct {
	Token  string
	Seq    uint64
	Op     Op
	Actor  string
	Target string
	ID     string
	Task   cairn.TaskID `since:"8"`
	// Fingerprint is that of Meta.
	Fingerprint uint64 `since:"8"`
}

// match returns an error unless the command repeats the request.
func (r *request) match(meta Meta, c Command) error {
	switch {
	case r.Op != c.op():
		return cause(cairn.ErrInvalid, "idempotency token %q: was used for another operation", r.Token)
	case r.Actor != meta.Actor:
		return cause(cairn.ErrInvalid, "idempotency token %q: was used by %s", r.Token, r.Actor)
	case r.Target != c.target():
		return cause(cairn.ErrInvalid, "idempotency token %q: was used for %s, not for %s", r.Token, r.Target, c.target())
	case r.Fingerprint != meta.Fingerprint && r.Fingerprint != 0 && meta.Fingerprint != 0:
		return cause(cairn.ErrInvalid, "idempotency token %q: was used for a request with other values; use a new token for each change", r.Token)
	}
	return nil
}

func (tx *Tx) remember(c Command, id string) {
	if tx.meta.Token == "" {
		return
	}
	ages := tx.requests.indexes[requestsByAge]
	newest, _ := ages.last()
	row := &request{
		Token: tx.meta.Token, Seq: numberOf(newest) + 1, Op: c.op(), Actor: tx.meta.Actor, Target: c.target(), ID: id,
		Task: tx.task, Fingerprint: tx.meta.Fingerprint,
	}
	put(tx, tx.requests, row)
	if tx.requests.len() <= requestsKept {
		return
	}
	if !tx.knows(tenancyVersion) {
		_, oldest := ages.first()
		remove(tx, tx.requests, oldest)
		return
	}
	if old := evictable(tx.requests, retention{requestsKept, maxRequests}, requestsByActor, row, func(r *request) uint64 { return r.Seq }); old != nil {
		remove(tx, tx.requests, old.Token)
	}
}
