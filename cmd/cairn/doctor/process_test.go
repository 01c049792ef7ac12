package doctor

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/cairn-storage/cairn/internal/rawnet"
)

func TestListenerBelongsToItsUser(t *testing.T) {
	if _, err := rawnet.ListListeners(); err != nil {
		t.Skipf("the kernel cannot list sockets: %v", err)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	port := netip.MustParseAddrPort(listener.Addr().String()).Port()
	for uid, want := range map[int]bool{os.Geteuid(): false, os.Geteuid() + 1: true} {
		if got := hasListenerOfOtherUser(port, uid); got != want {
			t.Errorf("user %d: the listener is another's: %t, want %t", uid, got, want)
		}
	}
}
