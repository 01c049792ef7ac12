package disk

import (
	"bytes"
	"os"
	"testing"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// setIncoming changes the host's attachment, as the cluster would.
func (m *fixture) setIncoming(order uint64) {
	m.Helper()
	rule := m.spec.Rules[0]
	rule.IncomingOrder = order
	m.spec.Rules = append(m.spec.Rules[:0:0], rule)
	m.exportVolume()
}

func TestIncomingHostTakesOverAtFirstChange(t *testing.T) {
	for name, c := range map[string]struct {
		command uint16
		data    []byte
		want    string
	}{
		"write":  {client.Write, []byte("new!"), "new!"},
		"zeroes": {client.WriteZeroes, nil, "\x00\x00\x00\x00"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newFixture(t, size)
			m.must(os.WriteFile(m.spec.Root, bytes.Repeat([]byte("old!"), size/4), 0o600))
			m.setIncoming(1)
			m.checkRead(0, "old!")
			if code := m.sendFlush(); code != 0 {
				t.Fatalf("flush: error %d", code)
			}
			select {
			case <-m.takeovers:
				t.Fatal("a read or a flush has started a takeover")
			default:
			}

			m.sendKernelRequest(c.command, 0, 4, c.data)
			<-m.takeovers // The server does not learn of this one in time.
			if got := m.readBackingFile()[:4]; string(got) != "old!" {
				t.Fatalf("the volume has %q before the takeover", got)
			}
			<-m.takeovers
			m.setIncoming(0)
			go func() { // The relay may have reconnected too early once more.
				select {
				case <-m.takeovers:
				case <-m.ctx.Done():
				}
			}()
			if code, _ := m.readKernelReply(0); code != 0 {
				t.Fatalf("the change failed with error %d", code)
			}
			m.checkRead(0, c.want)
		})
	}
}

func TestServerRejectsWriteOfIncomingHost(t *testing.T) {
	m := newFixture(t, size)
	m.setIncoming(1)
	direct, err := client.Dial(m.ctx, m.address, m.ca, testTimeout)
	m.must(err)
	defer func() { _ = direct.Close() }()
	if err := direct.Write([]byte("new!"), 0); err == nil || m.readBackingFile()[0] != 0 {
		t.Errorf("an incoming host wrote without a takeover; error %v", err)
	}
}
