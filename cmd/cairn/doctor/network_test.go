package doctor

import (
	"context"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// TestNetworkChecks checks that a reachable node passes, and that clock skew and a closed port are
// reported.
func TestNetworkChecks(t *testing.T) {
	requestSize := make(chan int, 1)
	server := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { requestSize <- len(r.Header.Get("X-Fill")) }))
	defer server.Close()
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	address := server.Listener.Addr().String()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}

	findings := Run(t.Context(), Network([]Node{{Name: "n2", Address: address, HTTP: address, Ahead: -1500 * time.Millisecond}}, roots))
	for i, want := range []Level{OK, OK, Problem} {
		if findings[i].Level != want {
			t.Errorf("%+v, want %s", findings[i], want)
		}
	}
	if text := findings[2].Text; !strings.Contains(text, "clock of n2 differs from the leader's by -1.5 s") {
		t.Errorf("clock: %s", text)
	}
	if size := <-requestSize; size < 9000 {
		t.Errorf("the request has %d bytes, which fit into one packet", size)
	}
	unreachable := Run(t.Context(), Network([]Node{{Name: "n3", Address: closed.Addr().String(), HTTP: address}}, roots))
	if unreachable[0].Level != Problem || !strings.Contains(unreachable[0].Text, "cannot be reached") {
		t.Errorf("a port that is closed: %+v", unreachable[0])
	}
}

// TestLargeRequestTimeoutIsReportedAsMTUProblem checks that a timeout of the large request is
// reported as an MTU problem.
func TestLargeRequestTimeoutIsReportedAsMTUProblem(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
	defer server.Close()
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	if f := checkLargePackets(t.Context(), Node{Name: "n2", HTTP: server.Listener.Addr().String()}, roots); f.Level != Problem || !strings.Contains(f.Text, "set the MTU of both") {
		t.Errorf("%+v", f)
	}
}

func TestCheckModule(t *testing.T) {
	var kernel unix.Utsname
	if err := unix.Uname(&kernel); err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	write := func(path, text string) {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if f := checkModule(root, "zfs"); f.Level != Advice || !strings.HasSuffix(f.Text, "try: modprobe zfs") {
		t.Errorf("without a list of modules: %+v", f)
	}
	dir := filepath.Join("lib", "modules", unix.ByteSliceToString(kernel.Release[:]))
	write(filepath.Join(dir, "modules.builtin"), "kernel/fs/ext4/ext4.ko\n")
	write(filepath.Join(dir, "modules.dep"), "kernel/drivers/md/dm-thin-pool.ko.xz: kernel/x.ko\n")
	write("sys/module/xfs/refcnt", "1")
	if f := checkVolumeShareModule(root, "fuse"); f.Level != Advice {
		t.Errorf("a missing module that only synchronous shares need: %+v", f)
	}
	for name, want := range map[string]Level{"ext4": OK, "dm_thin_pool": OK, "xfs": OK, "zfs": Problem} {
		if f := checkModule(root, name); f.Level != want {
			t.Errorf("%s: %+v, want %s", name, f, want)
		}
	}
}

// TestHangingCheckTimesOut checks that a hanging check is reported and does not delay the others.
func TestHangingCheckTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		forever := make(chan struct{})
		defer close(forever)
		findings := Run(ctx, []Check{
			{"disk", func(context.Context) Finding { <-forever; return Finding{} }},
			{"other", func(context.Context) Finding { return okFinding("fine") }},
		})
		if findings[0].Level != Problem || findings[0].Check != "disk" || findings[1].Level != OK {
			t.Errorf("%+v", findings)
		}
	})
}
