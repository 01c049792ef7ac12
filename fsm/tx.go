package fsm

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// Tx is the state while one command is applied. It reads through View and sees its own writes. What it replaced it
// remembers, so that a refused command leaves no trace.
type Tx struct {
	*View
	meta    Meta
	scratch *[]byte // to encode rows in
	undo    []func()
	changes []Change
	each    []error      // of a command that has parts
	task    cairn.TaskID // that the command started or joined
	touched []string     // shares and group snapshots whose running tasks may have ended
}

// newTx has room for what most commands write.
func newTx(v *View, meta Meta, scratch *[]byte) *Tx {
	const room = 16
	return &Tx{View: v, meta: meta, scratch: scratch, undo: make([]func(), 0, room), changes: make([]Change, 0, room)}
}

// Change says that a row was written or removed. It carries no payload: whoever cares reads the newest View, so changes may
// be merged, doubled or late.
type Change struct {
	Table Table
	Key   string
	Token string // of the request that asked for it; "" if the cluster did it by itself
}

// put writes the row as it is now. A row that is equal to the one that is there changes nothing.
func put[R any](tx *Tx, t *table[R], row *R) {
	key := t.key(row)
	*tx.scratch = t.layout.append((*tx.scratch)[:0], reflect.ValueOf(row).Elem())
	write(tx, t, key, packed.Pack(key, *tx.scratch), row)
}

// remove deletes the row; it is nothing if there is none.
func remove[R any](tx *Tx, t *table[R], key string) { write(tx, t, key, "", nil) }

// write keeps the digest, and remembers how to go back.
func write[R any](tx *Tx, t *table[R], key string, next packed.Entry, row *R) {
	old, digest := t.replace(key, next, row), tx.digest
	if old == next {
		return
	}
	if t.owner != nil && tx.running.len() > 0 {
		if row == nil {
			row = &t.unpack(old).row
		}
		tx.touch(t.owner(row))
	}
	for _, e := range [...]packed.Entry{old, next} {
		if e != "" {
			key, data := e.Unpack((*tx.scratch)[:0])
			tx.digest ^= rowHash(t.name, key, data)
		}
	}
	old = packed.Entry(strings.Clone(string(old))) // or a command with many rows would keep a page alive for each
	tx.undo = append(tx.undo, func() {
		var row *R
		if old != "" {
			row = &t.unpack(old).row
		}
		t.replace(key, old, row)
		tx.digest = digest
	})
	tx.changes = append(tx.changes, Change{t.name, key, tx.meta.Token})
}

// rowHash is a row's part in the digest. The separators keep ("ab", "c") apart from ("a", "bc").
func rowHash(name Table, key, data []byte) uint64 {
	var room [512]byte
	text := append(append(room[:0], name...), 0)
	text = append(append(text, key...), 0)
	return xxhash.Sum64(append(text, data...))
}

// wake names the replicas of a share as changed, whose rows are not: what they are served with depends on the share's.
func (tx *Tx) wake(id cairn.ShareID) {
	for r := range tx.ReplicasOf(id) {
		tx.changes = append(tx.changes, Change{TableReplicas, string(r.ID), tx.meta.Token})
	}
}

// run applies the command and either keeps all of it or nothing.
func (tx *Tx) run(c Command) Result {
	result := Result{Index: tx.index}
	if done := tx.requests.get(tx.meta.Token); done != nil {
		if result.Err = done.match(tx.meta, c); result.Err == nil {
			result.ID, result.Task, result.Replayed = done.ID, done.Task, true
		}
		return result
	}
	hadTenancy := tx.knows(tenancyVersion)
	result.Err = tx.attempt(func() (err error) {
		result.ID, err = tx.applyTracked(c)
		return err
	})
	if result.Err != nil {
		return Result{Index: tx.index, Err: result.Err}
	}
	if !hadTenancy && tx.knows(tenancyVersion) { // the last older node was upgraded, removed or lost
		tx.separateLogins()
	}
	tx.settleTasks()
	result.Each, result.Task = tx.each, tx.task
	tx.remember(c, result.ID)
	return result
}

// attempt takes back what change has written if it fails.
func (tx *Tx) attempt(change func() error) error {
	undo, changes := len(tx.undo), len(tx.changes)
	err := change()
	if err == nil {
		return nil
	}
	for i := len(tx.undo) - 1; i >= undo; i-- {
		tx.undo[i]()
	}
	tx.undo, tx.changes = tx.undo[:undo], tx.changes[:changes]
	return err
}

// cause wraps a sentinel with what a person has to know.
func cause(sentinel error, format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), sentinel)
}

// missing says that there is no such object.
func missing[ID ~string](kind cairn.Kind, id ID) error {
	return cairn.CauseNoSuchObject.Wrap(fmt.Errorf("%s %q: %w", kind, string(id), cairn.ErrNotFound), kind, id)
}

// plural renders "1 snapshot" or "3 snapshots".
func plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
