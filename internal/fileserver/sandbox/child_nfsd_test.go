package sandbox

import (
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
)

// TestKernelServerExplainsWhyItCannotServe also checks that a server whose network requires
// Kerberos stays suspended, instead of serving without it.
func TestKernelServerExplainsWhyItCannotServe(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // Without its programs, the server changes nothing on this machine.
	server, err := newKernelServer(NFS{}, []netip.Addr{netip.MustParseAddr("10.9.0.10")}, slog.New(slog.DiscardHandler))
	must(t, err)
	expectExportError := func(want string) {
		t.Helper()
		if _, err := server.Export(t.Context(), drivers.ExportSpec{}); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v; want %q", err, want)
		}
	}
	must(t, server.Suspend(t.Context(), errors.New("the cause")))
	if err := server.Resume(t.Context(), ganesha.Security{Flavours: []string{"krb5", "sys"}}); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("resume with Kerberos: got %v; want %v", err, cairn.ErrNotSupported)
	}
	expectExportError("the cause")
	must(t, server.Resume(t.Context(), ganesha.Security{Flavours: []string{"sys"}}))
	expectExportError("exportfs: is not installed below /usr; install the package nfs-kernel-server")
}
