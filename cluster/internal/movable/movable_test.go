package movable

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// cable is a link that silently loses all writes once it is cut.
type cable struct {
	net.Conn
	isCut *atomic.Bool
}

func (cable) ConnectionState() tls.ConnectionState { return tls.ConnectionState{} }

func (c cable) Write(p []byte) (int, error) {
	if c.isCut.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func newCable() (a, b cable) {
	near, far := net.Pipe()
	isCut := new(atomic.Bool)
	return cable{near, isCut}, cable{far, isCut}
}

type fixture struct {
	streams  *Streams
	dialed   *Dialed
	accepted *Conn
	link     cable
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{streams: &Streams{Timeout: time.Second}}
	near, far := newCable()
	var accepting sync.WaitGroup
	accepting.Go(func() { f.accepted, _, _ = f.streams.Accept(far, "a") })
	dialed, err := f.streams.Open(near, 0, func() {})
	if accepting.Wait(); err != nil || f.accepted == nil {
		t.Fatalf("open: %v", err)
	}
	f.dialed, f.link = dialed, near
	t.Cleanup(func() { _, _ = f.dialed.Close(), f.accepted.Close() })
	return f
}

func (f *fixture) move(peer string) error {
	near, far := newCable()
	var accepting sync.WaitGroup
	defer accepting.Wait()
	accepting.Go(func() { _, _, _ = f.streams.Accept(far, peer) })
	f.link = near
	return f.dialed.Move(near)
}

// transfer sends random data in pieces of random sizes, and checks that it arrives.
func transfer(t *testing.T, seed uint64, from io.Writer, to io.Reader) {
	data := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(data)
	inPieces := func(stream uint64, all []byte, call func([]byte) (int, error)) {
		for random := rand.New(rand.NewPCG(seed, stream)); len(all) > 0; time.Sleep(time.Duration(random.IntN(1000))) {
			n, err := call(all[:min(len(all), 1+random.IntN(1<<random.IntN(20)))])
			if all = all[n:]; err != nil {
				t.Errorf("with %d bytes left: %v", len(all), err)
				return
			}
		}
	}
	got := make([]byte, len(data))
	var writing sync.WaitGroup
	writing.Go(func() { inPieces(1, data, from.Write) })
	inPieces(2, got, to.Read)
	go func() { _, _ = io.Copy(io.Discard, to) }() // A pipe has no buffer for acknowledgements.
	if writing.Wait(); !bytes.Equal(got, data) {
		t.Error("the received data differs")
	}
}

func TestMovesLoseAndRepeatNothing(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			f, random := newFixture(t), rand.New(rand.NewPCG(seed, 0))
			var running sync.WaitGroup
			running.Go(func() { transfer(t, 2*seed, f.dialed, f.accepted) })
			running.Go(func() { transfer(t, 2*seed+1, f.accepted, f.dialed) })
			for range 50 {
				time.Sleep(time.Duration(random.IntN(2000)))
				f.link.isCut.Store(random.IntN(2) == 0)
				time.Sleep(time.Duration(random.IntN(2000)))
				if err := f.move("a"); err != nil {
					t.Error(err)
				}
			}
			running.Wait()
		})
	}
}

func TestAcknowledgementsReleaseMemoryAfterWriteDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		_ = f.accepted.SetWriteDeadline(time.Now().Add(-time.Second))
		go func() { _, _ = io.Copy(io.Discard, f.dialed) }()
		transfer(t, 1, f.dialed, f.accepted)
		synctest.Wait()
		f.dialed.releaseConfirmed()
		if r := f.dialed.retained; r.end-r.start > ackEvery+1<<frameBits {
			t.Errorf("%d bytes are retained", r.end-r.start)
		}
	})
}

func TestStreamFailsWhenItCannotContinue(t *testing.T) {
	for name, c := range map[string]struct {
		fault func(*fixture)
		want  error
	}{
		"the peer closes it":    {func(f *fixture) { _ = f.accepted.Close() }, io.EOF},
		"another peer moves it": {func(f *fixture) { _ = f.move("b") }, net.ErrClosed},
		"a deadline outlasts a move": {func(f *fixture) {
			_ = f.dialed.SetReadDeadline(time.Now().Add(time.Minute))
			_ = f.move("a")
		}, os.ErrDeadlineExceeded},
		"lost bytes are no longer retained": {func(f *fixture) {
			f.link.isCut.Store(true)
			_, _ = f.dialed.Write(make([]byte, maxRetained+1<<20))
			_ = f.move("a")
			synctest.Wait()
		}, net.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				c.fault(f)
				if _, err := f.dialed.Read(make([]byte, 1)); !errors.Is(err, c.want) {
					t.Errorf("read: %v, want %v", err, c.want)
				}
			})
		})
	}
}
