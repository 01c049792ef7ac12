package fsm

import "github.com/cairn-storage/cairn"

// The state retains the newest requestsKept idempotency tokens of each requester. maxRequests
// limits the total. Before tenancyVersion, the total is limited to requestsKept.
const (
	requestsKept = 65536
	maxRequests  = 2 * requestsKept
)

// request records the result of a command with an idempotency token, so that a retry gets the same
// result. Rejected commands are not recorded: they changed nothing, and a retry may succeed.
type request struct {
	Token  string
	Seq    uint64
	Op     Op
	Actor  string
	Target string
	ID     string
	Task   cairn.TaskID `since:"8"`
	// Fingerprint is the Meta.Fingerprint of the original request.
	Fingerprint uint64 `since:"8"`
}

// checkIsRetry returns an error unless the command is a retry of the recorded request.
func (r *request) checkIsRetry(meta Meta, c Command) error {
	switch {
	case r.Op != c.opCode():
		return wrapf(cairn.ErrInvalid, "idempotency token %q: was used for another operation", r.Token)
	case r.Actor != meta.Actor:
		return wrapf(cairn.ErrInvalid, "idempotency token %q: was used by %s", r.Token, r.Actor)
	case r.Target != c.idempotencyTarget():
		return wrapf(cairn.ErrInvalid, "idempotency token %q: was used for %s, not for %s", r.Token, r.Target, c.idempotencyTarget())
	case r.Fingerprint != meta.Fingerprint && r.Fingerprint != 0 && meta.Fingerprint != 0:
		return wrapf(cairn.ErrInvalid, "idempotency token %q: was used for a request with other values; use a new token for each change", r.Token)
	}
	return nil
}

func (tx *Tx) recordRequest(c Command, id string) {
	if tx.meta.Token == "" {
		return
	}
	ages := tx.requests.raw.indexes[requestsByAge]
	newest, _ := ages.last()
	row := &request{
		Token: tx.meta.Token, Seq: parseNumberKey(newest) + 1, Op: c.opCode(), Actor: tx.meta.Actor, Target: c.idempotencyTarget(), ID: id,
		Task: tx.task, Fingerprint: tx.meta.Fingerprint,
	}
	putRow(tx, tx.requests, row)
	if tx.requests.raw.len() <= requestsKept {
		return
	}
	if !tx.hasVersion(tenancyVersion) {
		_, oldest := ages.first()
		removeRow(tx, tx.requests, oldest)
		return
	}
	if old := rowToEvict(tx.requests, retention{requestsKept, maxRequests}, requestsByActor, row, func(r *request) uint64 { return r.Seq }); old != nil {
		removeRow(tx, tx.requests, old.Token)
	}
}
