package nbd

import (
	"context"
	"errors"
	"os"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/export"
)

func TestSecretAuthenticatesClient(t *testing.T) {
	f := newFixture(t, nil)
	c := f.mustConnect(writer)
	f.must(c.write(4096, "hello"))
	f.checkOnDisk(4096, "hello")
	if c.size != testSize || c.flags&volumeReadOnly != 0 {
		t.Errorf("read-write client got size %d and flags %#x", c.size, c.flags)
	}
	r := f.mustConnect(reader)
	if got, err := r.read(4096, 5); err != nil || got != "hello" {
		t.Errorf("read-only client: read() = %q, %v", got, err)
	}
	if err := r.write(4096, "no"); r.flags&volumeReadOnly == 0 || err == nil {
		t.Errorf("read-only client got flags %#x, and write() = %v", r.flags, err)
	}
	f.checkOnDisk(4096, "hello")
	for what, name := range map[string]string{
		"a wrong secret":                 testVolume + "/" + writer + "x",
		"a prefix of the secret":         testVolume + "/" + writer[:4],
		"an empty secret":                testVolume + "/",
		"no secret":                      testVolume,
		"no name":                        "",
		"a secret without volume":        "/" + writer,
		"the secret with another volume": "0198c000-0000-7000-8000-000000000002/" + writer,
		"a path":                         testVolume + "/" + writer + "/..",
	} {
		if _, err := f.connectToExport(name); err == nil || !strings.Contains(err.Error(), "0x80000006") {
			t.Errorf("%s: attach() = %v, want the error for an unknown export", what, err)
		}
	}
}

func TestExportReplacesAccessRules(t *testing.T) {
	f := newFixture(t, nil)
	w, r := f.mustConnect(writer), f.mustConnect(reader)
	f.spec.Rules = []cairn.AccessRule{userRule("reader", reader, cairn.AccessRO), userRule("other", "other", cairn.AccessRW)}
	f.mustExport()
	f.checkDisconnected("a client whose rule was removed", w)
	if _, err := r.read(0, 1); err != nil {
		t.Errorf("a client whose rule is unchanged: %v", err)
	}
	f.mustConnect("other")

	f.spec.Rules = []cairn.AccessRule{userRule("reader", reader, cairn.AccessRW), userRule("other", "other", cairn.AccessRO)}
	f.mustExport()
	if c := f.mustConnect(reader); c.flags&volumeReadOnly != 0 {
		t.Error("a client upgraded to read-write got the read-only flag")
	}
	f.spec.Rules[0].State = cairn.RuleDenying
	f.mustExport()
	f.checkDisconnected("a client whose rule is being denied", r)
	f.spec.Rules = nil
	f.mustExport()
	if _, err := f.connectToExport(testVolume + "/other"); err == nil {
		t.Error("a volume without rules admits a client")
	}
}

func TestExportRejectsInvalidSpecs(t *testing.T) {
	f := newFixture(t, nil)
	for _, c := range []struct {
		name   string
		change func(*drivers.ExportSpec)
		want   error
	}{
		{"no volume", func(s *drivers.ExportSpec) { s.Share = "" }, cairn.ErrInvalid},
		{"a standby", func(s *drivers.ExportSpec) { s.ID.Snapshot, s.Standby = "s", true }, cairn.ErrNotSupported},
		{"a rule for an address", func(s *drivers.ExportSpec) {
			s.Rules = []cairn.AccessRule{{Kind: cairn.AccessIP, Who: "127.0.0.1", Level: cairn.AccessRW}}
		}, cairn.ErrInvalid},
		{"missing device", func(s *drivers.ExportSpec) { s.Root += "x" }, cairn.ErrNotFound},
		{"a directory", func(s *drivers.ExportSpec) { s.Root = t.TempDir() }, cairn.ErrInvalid},
		{"a device smaller than the volume", func(s *drivers.ExportSpec) { s.Size++ }, cairn.ErrPrecondition},
		{"an old epoch", func(s *drivers.ExportSpec) { s.Epoch-- }, cairn.ErrStale},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, nil)
			c.change(&f.spec)
			if _, err := f.e.Export(f.ctx, f.spec); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
	if _, err := New(Config{}); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("an exporter without TLS or plain connections: %v", err)
	}
	f.mustConnect(writer)
}

func TestExportSnapshotAlongsideVolume(t *testing.T) {
	f := newFixture(t, nil)
	f.must(f.mustConnect(writer).write(0, "live"))
	snapshot := f.spec
	// The snapshot predates a resize, so it is smaller than the volume.
	snapshot.ID.Snapshot, snapshot.Root = "0198c000-0000-7000-8000-0000000000c1", f.createFile("snapshot", testSize/2)
	f.must(os.WriteFile(snapshot.Root+"x", nil, 0o600))
	at, err := f.e.Export(f.ctx, snapshot)
	f.must(err)
	if want := "nbd://127.0.0.1:10809/0198c000-0000-7000-8000-0000000000c1"; at[0].URL != want || !at[0].ReadOnly {
		t.Errorf("snapshot location = %+v, want %s", at[0], want)
	}
	c, err := f.connectToExport(string(snapshot.ID.Snapshot) + "/" + writer)
	f.must(err)
	if got, err := c.read(0, 4); got != "\x00\x00\x00\x00" || err != nil || c.size != testSize/2 {
		t.Errorf("a snapshot of %d bytes has %q, %v", c.size, got, err)
	}
	if err := c.write(0, "no"); err == nil {
		t.Error("a snapshot was written")
	}
	if list, err := f.e.Exports(f.ctx); err != nil || !reflect.DeepEqual(list, []drivers.ExportSpec{f.spec, snapshot}) {
		t.Errorf("exports: %+v, %v", list, err)
	}
}

// TestActiveReplicaIsPreferred checks that the active replica serves all clients, including
// read-only ones, when a node has several replicas of a volume.
func TestActiveReplicaIsPreferred(t *testing.T) {
	f := newFixture(t, nil)
	f.must(f.mustConnect(writer).write(0, "active"))
	for _, id := range []cairn.ReplicaID{"0198c000-0000-7000-8000-0000000000a0", "0198c000-0000-7000-8000-0000000000a2"} {
		other := f.spec
		other.ID.Replica, other.Root, other.ReadOnly, other.Epoch = id, f.createFile(string(id), testSize), true, 9
		_, err := f.e.Export(f.ctx, other)
		f.must(err)
	}
	for range 10 {
		if got, err := f.mustConnect(reader).read(0, 6); got != "active" || err != nil {
			t.Fatalf("a reader gets %q, %v", got, err)
		}
	}
}

// TestClientsCanUseGrownVolume checks that new connections see the larger size, and that existing
// ones can write up to it.
func TestClientsCanUseGrownVolume(t *testing.T) {
	f := newFixture(t, nil)
	before := f.mustConnect(writer)
	if err := before.write(testSize, "x"); err == nil {
		t.Error("a write beyond the end succeeded")
	}
	f.must(os.Truncate(f.spec.Root, 2*testSize))
	if err := before.write(testSize, "x"); err == nil {
		t.Error("a write beyond the size of the volume succeeded, because the file is longer")
	}
	f.spec.Size = 2 * testSize
	f.mustExport()
	f.must(before.write(testSize, "x"))
	f.checkOnDisk(testSize, "x")
	if after := f.mustConnect(writer); after.size != 2*testSize {
		t.Errorf("a new client sees a size of %d bytes", after.size)
	}
}

func TestUnexportAndFenceDisconnectClients(t *testing.T) {
	f := newFixture(t, nil)
	c := f.mustConnect(writer)
	f.must(f.e.Fence(f.ctx, f.spec.ID.Replica, f.spec.Epoch)) // Fencing below epoch 4 does not affect epoch 4.
	f.must(c.write(0, "a"))
	f.must(f.e.Fence(f.ctx, f.spec.ID.Replica, f.spec.Epoch+1))
	f.checkDisconnected("a client of a fenced epoch", c)
	if _, err := f.connectToExport(testVolume + "/" + writer); err == nil {
		t.Error("a client was admitted in a fenced epoch")
	}
	if _, err := f.e.Export(f.ctx, f.spec); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("Export(fenced epoch) = %v", err)
	}
	f.spec.Epoch++
	f.mustExport()
	c = f.mustConnect(writer)
	f.must(c.write(0, "b"))
	f.spec.Epoch++
	f.mustExport()
	f.checkDisconnected("a client of an earlier epoch", c)
	c = f.mustConnect(writer)
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	f.checkDisconnected("a client of an unexported volume", c)
	if list, err := f.e.Exports(f.ctx); err != nil || len(list) != 0 {
		t.Errorf("Exports() after the last Unexport = %v, %v", list, err)
	}
	f.checkOnDisk(0, "b")
}

// TestLostLeaseOrEpochClosesConnection checks that a request gets no reply once this node may no
// longer serve the volume, so that the client retries on another node.
func TestLostLeaseOrEpochClosesConnection(t *testing.T) {
	f := newFixture(t, nil)
	for _, cause := range []error{cairn.ErrStale, cairn.ErrUnavailable} {
		f.must(f.mustConnect(writer).write(0, "yes"))
		for what, request := range map[string]func(*client) error{
			"a write":      func(c *client) error { return c.write(0, "no!") },
			"a flush":      (*client).flush,
			"a small read": func(c *client) error { _, err := c.read(0, 1); return err },
			"a long read":  func(c *client) error { _, err := c.read(0, 128<<10); return err },
		} {
			f.guard.setCheck(nil)
			c := f.mustConnect(writer)
			f.guard.setCheck(func() error { return cause })
			if err := request(c); err == nil || strings.Contains(err.Error(), "answered") {
				t.Errorf("%s that the guard rejects: %v, want no reply", what, err)
			}
		}
		if _, err := f.connectToExport(testVolume + "/" + writer); err == nil || !strings.Contains(err.Error(), "0x80000007") {
			t.Errorf("attach() rejected by the guard = %v", err)
		}
		f.guard.setCheck(nil)
		f.checkOnDisk(0, "yes")
	}
}

// TestCallsTimeOutWhileDiskHangs checks that Unexport, Fence and Quiesce return a timeout until the
// disk responds. A lease check that blocks simulates the hung disk.
func TestCallsTimeOutWhileDiskHangs(t *testing.T) {
	f := newFixture(t, nil)
	c := f.mustConnect(writer)
	hanging, answers := make(chan struct{}), make(chan struct{})
	f.guard.setCheck(func() error { close(hanging); <-answers; return nil })
	f.must(c.sendRequest(cmdWrite, 0, 0, 1, "x"))
	<-hanging
	f.guard.setCheck(nil)
	for what, call := range map[string]func(context.Context) error{
		"unexport": func(ctx context.Context) error { return f.e.Unexport(ctx, f.spec.ID) },
		"fence":    func(ctx context.Context) error { return f.e.Fence(ctx, f.spec.ID.Replica, f.spec.Epoch+1) },
		"quiesce":  func(ctx context.Context) error { _, err := f.e.Quiesce(ctx, f.spec.ID); return err },
	} {
		ctx, cancel := context.WithTimeout(f.ctx, time.Millisecond)
		if err := call(ctx); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("%s while the disk hangs: %v", what, err)
		}
		cancel()
	}
	if list, err := f.e.Exports(f.ctx); err != nil || len(list) != 1 {
		t.Errorf("a volume with a request in progress is not listed: %v, %v", list, err)
	}
	close(answers)
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
}

func TestQuiesceBlocksWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		for _, ends := range []string{"resume", "context"} {
			ctx, cancel := context.WithCancel(f.ctx)
			defer cancel()
			resume, err := f.e.Quiesce(ctx, f.spec.ID)
			f.must(err)
			if ends == "context" {
				resume = cancel
			}
			w, flusher, r := f.mustConnect(writer), f.mustConnect(writer), f.mustConnect(writer)
			done := make(chan error, 2)
			go func() { done <- w.write(0, ends) }()
			go func() { done <- flusher.flush() }()
			synctest.Wait()
			if got, err := r.read(0, 1); err != nil || got == ends[:1] || len(done) > 0 {
				t.Errorf("while quiesced, the volume contains %q (%v) and %d requests were acknowledged", got, err, len(done))
			}
			resume()
			f.must(errors.Join(<-done, <-done))
			f.checkOnDisk(0, ends)
		}
	})
}

// TestStalledClientBlocksNoOthers checks that a client that never reads replies blocks neither
// other clients nor Quiesce and Unexport.
func TestStalledClientBlocksNoOthers(t *testing.T) {
	f := newFixture(t, nil)
	stalled := f.mustConnect(writer)
	f.must(stalled.sendRequest(cmdWrite, flagFUA, 0, 5, "first"))
	for range 2 * export.VolumeThreads {
		// The server stops reading at the connection's in-flight limit.
		f.must(stalled.SetWriteDeadline(time.Now().Add(50 * time.Millisecond)))
		if stalled.sendRequest(cmdRead, 0, 0, 128<<10, "") != nil {
			break
		}
	}
	resume, err := f.e.Quiesce(f.ctx, f.spec.ID)
	f.must(err)
	resume()
	other := f.mustConnect(writer)
	f.must(other.write(0, "other"))
	if got, err := other.read(0, 128<<10); err != nil || got[:5] != "other" {
		t.Errorf("another client reads %.5q, %v", got, err)
	}
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
}

// TestHandshakeTimesOut checks that the server disconnects a client that sends nothing.
func TestHandshakeTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.ctx = t.Context()
		start := time.Now()
		conn := f.dial()
		for {
			if _, err := conn.Read(make([]byte, 64)); err != nil {
				break
			}
		}
		if took := time.Since(start); took != handshakeTimeout {
			t.Errorf("an idle client was disconnected after %v", took)
		}
	})
}

func TestSecretsAreNotLogged(t *testing.T) {
	f := newFixture(t, nil)
	c := f.mustConnect(writer)
	_, _ = f.connectToExport(testVolume + "/wrong-" + writer)
	_, err := c.Write(make([]byte, requestSize)) // invalid request magic
	f.must(err)
	f.checkDisconnected("a client that breaks the protocol", c)
	f.served.Wait()
	if text := f.log.String(); strings.Contains(text, writer) || !strings.Contains(text, "broke the protocol") {
		t.Errorf("unexpected log: %s", text)
	}
}
