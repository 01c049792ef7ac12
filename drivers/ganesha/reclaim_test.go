package ganesha_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

// Operations and statuses of RFC 7530.
const (
	opLock, opOpen, opOpenConfirm, opSetClientID, opSetClientIDConfirm = 12, 18, 20, 35, 36

	statusGrace, statusNoGrace, statusReclaimBad compound.Status = 10013, 10033, 10034
)

// client is an NFSv4.0 client that opens and locks a file. The test needs it because libnfs cannot
// reclaim state.
type client struct {
	ctx    context.Context
	t      *testing.T
	addr   string
	name   string
	path   []string // components of the exported directory's path
	conn   *compound.Conn
	id     uint64
	serial uint32 // sequence number of the open owner's requests

	isReader bool
}

// connect registers the client with the server, using the same identity after a restart.
func (c *client) connect() {
	c.t.Helper()
	c.serial = 0
	for {
		conn, err := compound.Dial(c.ctx, c.addr)
		if err == nil {
			c.conn = conn
			break
		}
		if c.ctx.Err() != nil {
			c.t.Fatal(err)
		}
	}
	c.t.Cleanup(func() { _ = c.conn.Close() })
	known := compound.Op(opSetClientID).Raw([]byte("boot0001")).Opaque(c.name)
	known.U32(0x40000000).Opaque("tcp").Opaque("127.0.0.1.0.0").U32(1)
	result, status := c.mustCall(known)
	if status != compound.OK {
		c.t.Fatalf("SETCLIENTID of %s: status %d", c.name, status)
	}
	c.id = binary.BigEndian.Uint64(result)
	if _, status := c.mustCall(compound.Op(opSetClientIDConfirm).Raw(result[:16])); status != compound.OK {
		c.t.Fatalf("SETCLIENTID_CONFIRM of %s: status %d", c.name, status)
	}
}

// openFile opens or reclaims a file and returns its state ID.
func (c *client) openFile(file string, reclaim bool) (state []byte, status compound.Status) {
	c.t.Helper()
	access := uint32(3) // read and write
	if c.isReader {
		access = 1
	}
	open := compound.Op(opOpen).U32(c.serial).U32(access).U32(0).U64(c.id).Opaque(c.name).U32(0)
	path := c.path
	if reclaim {
		path = append(path[:len(path):len(path)], file)
		open.U32(1).U32(0) // CLAIM_PREVIOUS, without a delegation
	} else {
		open.U32(0).Opaque(file) // CLAIM_NULL
	}
	result, status := c.mustCall(append(compound.Walk(path...), open)...)
	if status == statusGrace || status == statusNoGrace || status == statusReclaimBad {
		// An OPEN that fails with a grace or reclaim error still consumes a sequence number.
		c.serial++
	}
	if status != compound.OK {
		return nil, status
	}
	c.serial++
	state = result[:16]
	const confirm = 2
	if flags := binary.BigEndian.Uint32(result[16+20:]); flags&confirm != 0 {
		result, status = c.mustCall(append(compound.Walk(append(c.path[:len(c.path):len(c.path)], file)...), compound.Op(opOpenConfirm).Raw(state).U32(c.serial))...)
		if status != compound.OK {
			c.t.Fatalf("OPEN_CONFIRM of %s: status %d", c.name, status)
		}
		c.serial++
		state = result[:16]
	}
	return state, compound.OK
}

// lockFile acquires or reclaims a write lock on the whole of an open file.
func (c *client) lockFile(file string, state []byte, reclaim bool) (status compound.Status) {
	c.t.Helper()
	const write = 2
	reclaimFlag := uint32(0)
	if reclaim {
		reclaimFlag = 1
	}
	lock := compound.Op(opLock).U32(write).U32(reclaimFlag).U64(0).U64(1<<64 - 1)
	lock.U32(1).U32(c.serial).Raw(state).U32(0).U64(c.id).Opaque("lock of " + c.name)
	_, status = c.mustCall(append(compound.Walk(append(c.path[:len(c.path):len(c.path)], file)...), lock)...)
	c.serial++
	return status
}

// mustCall sends a COMPOUND, and fails the test if there is no reply.
func (c *client) mustCall(ops ...*compound.Args) (result []byte, status compound.Status) {
	c.t.Helper()
	result, status, err := c.conn.Call(c.ctx, ops...)
	if err != nil {
		c.t.Fatal(err)
	}
	return result, status
}

// mustOpen opens a file after the grace period, and returns its state ID.
func (c *client) mustOpen(file string) []byte {
	c.t.Helper()
	state, status := c.openFile(file, false)
	for status == statusGrace && c.ctx.Err() == nil {
		state, status = c.openFile(file, false)
	}
	if status != compound.OK {
		c.t.Fatalf("OPEN: status %d", status)
	}
	return state
}

func (c *client) mustLock(file string) {
	c.t.Helper()
	if status := c.lockFile(file, c.mustOpen(file), false); status != compound.OK {
		c.t.Fatalf("LOCK: status %d", status)
	}
}

// The client's lock on the share must outlast another client's rule, and a snapshot that it has open.
func TestNativeLockSurvivesUnrelatedChanges(t *testing.T) {
	n := newNativeFixture(t)
	n.requireNoError(n.e.Close())
	n.config.Grace = 90 * time.Second // The lease derives from it, and these clients do not renew theirs.
	n.openExporter()
	wider, snapshot := n.spec, n.spec
	wider.Rules = []cairn.AccessRule{n.spec.Rules[0], {ID: "r2", Kind: cairn.AccessIP, Who: "127.0.0.9", Level: cairn.AccessRW}}
	snapshot.ID.Snapshot, snapshot.Root = snapshotID, t.TempDir()
	n.requireNoError(os.WriteFile(filepath.Join(snapshot.Root, "old"), nil, 0o644))
	n.mustExport(wider)
	n.mustExport(snapshot)
	ann := client{ctx: n.ctx, t: t, addr: fmt.Sprintf("127.0.0.1:%d", n.config.Port), name: "ann", path: []string{"srv", "cairn", string(shareID)}}
	bob := ann
	bob.name = "bob"
	ann.connect()
	ann.mustLock("hello")
	ann.path, ann.isReader = []string{"srv", "cairn", string(snapshotID)}, true
	ann.mustOpen("old")

	n.mustExport(n.spec)
	n.requireNoError(n.e.Unexport(n.ctx, snapshot.ID))
	bob.connect()
	const statusDenied = 10010
	if status := bob.lockFile("hello", bob.mustOpen("hello"), false); status != statusDenied {
		t.Errorf("LOCK by another client: status %d, want %d", status, statusDenied)
	}
}

// TestNativeClientReclaimsLockAfterRestart checks that the recovery records let a client reclaim
// its open file and lock after Ganesha is killed, before any other client can open the file. A
// client without a record cannot reclaim.
func TestNativeClientReclaimsLockAfterRestart(t *testing.T) {
	n := newNativeFixture(t)
	n.requireNoError(n.e.Close())
	n.config.Grace = 90 * time.Second // Allow for a slow restart on a busy machine.
	n.openExporter()
	n.mustExport(n.spec)
	known := &client{ctx: n.ctx, t: t, addr: fmt.Sprintf("127.0.0.1:%d", n.config.Port), name: "known", path: []string{"srv", "cairn", string(shareID)}}
	stranger := &client{ctx: n.ctx, t: t, addr: known.addr, name: "stranger", path: known.path}
	known.connect()
	known.mustLock("hello")

	killed := n.e.PID()
	n.killGanesha()
	for n.e.PID() == killed { // Wait until the old process has exited.
		n.requireNoError(n.ctx.Err())
	}
	known.connect()
	state, status := known.openFile("hello", true)
	if status != compound.OK {
		t.Fatalf("OPEN that reclaims, after a kill: status %d", status)
	}
	if status := known.lockFile("hello", state, true); status != compound.OK {
		t.Errorf("LOCK that reclaims, after a kill: status %d", status)
	}
	stranger.connect()
	if _, status := stranger.openFile("hello", false); status != statusGrace {
		t.Errorf("OPEN by a new client during the grace period: status %d, want %d", status, statusGrace)
	}
	if _, status := stranger.openFile("hello", true); status != statusReclaimBad && status != statusNoGrace {
		t.Errorf("OPEN that reclaims a file the client never opened: status %d", status)
	}

	// Without Ganesha's recovery records, a client can reclaim nothing.
	n.requireNoError(n.e.Close())
	recovery := filepath.Join(n.config.StateDir, "recovery")
	if records, err := filepath.Glob(filepath.Join(recovery, "*", "*", "*")); err != nil || len(records) == 0 {
		t.Errorf("no record in %s: %v", recovery, err)
	}
	n.requireNoError(os.RemoveAll(recovery))
	n.openExporter()
	n.mustExport(n.spec)
	known.connect()
	if _, status := known.openFile("hello", true); status != statusReclaimBad && status != statusNoGrace {
		t.Errorf("OPEN that reclaims without a record: status %d", status)
	}
}
