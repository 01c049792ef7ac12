package systemtest

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
)

// TestQEMUKeepsAccessWhileVolumeMoves checks that QEMU, which knows only one address, keeps access
// to a volume that moves to another node.
func TestQEMUKeepsAccessWhileVolumeMoves(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("qemu-io"); err != nil {
		t.Skip("needs qemu-io: apt-get install qemu-utils")
	}
	h := &volumeHost{startCluster(t, 2), t.TempDir()}
	ca, err := h.CA()
	h.mustSucceed(err)
	h.mustSucceed(os.WriteFile(filepath.Join(h.dir, "ca-cert.pem"), ca, 0o600))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	h.mustRun(nil, "type", "create", "shared", "--format", "block", "--spec", "multiattach=true")
	h.mustRun(nil, "volume", "create", "db", "--size", "8MiB", "--type", "shared")
	first := h.attachVolume()
	at, err := url.Parse(first)
	h.mustSucceed(err)

	var out bytes.Buffer
	qemu := exec.CommandContext(t.Context(), "qemu-io", "--object", "tls-creds-x509,id=tls,endpoint=client,dir="+h.dir, "--image-opts",
		fmt.Sprintf("driver=nbd,host=%s,port=%s,export=%s,tls-creds=tls,reconnect-delay=60", at.Hostname(), at.Port(), at.Path[1:]))
	qemu.Stdout, qemu.Stderr = &out, &out
	commands, err := qemu.StdinPipe()
	h.mustSucceed(err)
	h.mustSucceed(qemu.Start())
	// write makes QEMU write a pattern, and waits until the pattern is readable at url.
	write := func(url string, pattern byte) {
		_, err := fmt.Fprintf(commands, "write -f -P %d 0 512\n", pattern)
		h.mustSucceed(err)
		volume, err := nbd.Dial(t.Context(), url, roots, time.Minute)
		h.mustSucceed(err)
		defer volume.Close()
		if !volume.State.IsShared || volume.State.IsForwarded {
			t.Errorf("the node of a multi-attach volume reports %+v", volume.State)
		}
		h.waitUntil(time.Minute, "QEMU's write", func(context.Context) (bool, error) {
			got := []byte{0}
			err := volume.Read(got, 0)
			return got[0] == pattern, err
		})
	}
	write(first, 1)
	h.mustRun(nil, "volume", "move", "db")
	second := h.attachVolume()
	if second == first {
		t.Fatal("the volume did not move to another node")
	}
	write(second, 2)
	h.mustSucceed(commands.Close())
	if err := qemu.Wait(); err != nil || strings.Contains(out.String(), "failed") {
		t.Errorf("qemu-io: %v:\n%s", err, &out)
	}
	h.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	if _, err := nbd.Dial(t.Context(), first, roots, time.Minute); err == nil {
		t.Error("a detached host reaches the volume through another node")
	}
}
