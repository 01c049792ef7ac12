package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	endian "encoding/binary"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// volumeHost acts as a host that accesses volume "db" with third-party programs over NBD with TLS.
type volumeHost struct {
	*cluster
	dir string // working directory; contains ca-cert.pem
}

// startNBDCluster starts one server and returns a host that trusts the cluster's CA.
func startNBDCluster(t *testing.T) *volumeHost {
	t.Helper()
	return newVolumeHost(startCluster(t, 1))
}

func newVolumeHost(c *cluster) *volumeHost {
	t := c.t
	t.Helper()
	for _, program := range []string{"nbdcopy", "nbdinfo", "qemu-io", "qemu-img"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install libnbd-bin qemu-utils", program)
		}
	}
	h := &volumeHost{c, t.TempDir()}
	ca, err := c.CA()
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(filepath.Join(h.dir, "ca-cert.pem"), ca, 0o600))
	return h
}

// attachVolume attaches the volume to the host "web1" and returns its URL.
func (h *volumeHost) attachVolume() string {
	h.t.Helper()
	var attachment cairnv1.Attachment
	h.mustRun(&attachment, "volume", "attach", "db", "--host", "web1")
	if attachment.GetState() != "active" || len(attachment.GetUrls()) != 1 {
		h.t.Fatalf("attached: %v, want an active one with its URL", &attachment)
	}
	return attachment.GetUrls()[0]
}

// runWithTimeout runs a program with a 20 s timeout.
func (h *volumeHost) runWithTimeout(name string, args ...string) error {
	ctx, cancel := context.WithTimeout(h.t.Context(), 20*time.Second)
	defer cancel()
	if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return nil
}

// urlWithCA adds the CA directory to an NBD URL, so that libnbd clients verify the server.
func (h *volumeHost) urlWithCA(at string) string { return at + "?tls-certificates=" + h.dir }

// readVolume returns the entire content of the volume.
func (h *volumeHost) readVolume(at string) []byte {
	h.t.Helper()
	file := filepath.Join(h.dir, "read")
	h.mustSucceed(h.runWithTimeout("nbdcopy", h.urlWithCA(at), file))
	content, err := os.ReadFile(file)
	h.mustSucceed(err)
	return content
}

// writeVolume copies content to the volume and flushes it.
func (h *volumeHost) writeVolume(at string, content []byte) {
	h.t.Helper()
	file := filepath.Join(h.dir, "write")
	h.mustSucceed(os.WriteFile(file, content, 0o600))
	h.mustSucceed(h.runWithTimeout("nbdcopy", "--flush", file, h.urlWithCA(at)))
}

// overwriteRange uses QEMU to write a pattern to part of the volume, flush it and verify it. It
// uses TLS 1.2, as nbd-client does.
func (h *volumeHost) overwriteRange(at string, pattern byte, offset, length int) {
	h.t.Helper()
	u, err := url.Parse(at)
	h.mustSucceed(err)
	what := fmt.Sprintf("-P %d %d %d", pattern, offset, length)
	h.mustSucceed(h.runWithTimeout("qemu-io", "--object", "tls-creds-x509,id=tls,endpoint=client,priority=NORMAL:-VERS-TLS-ALL:+VERS-TLS1.2,dir="+h.dir, "--image-opts",
		fmt.Sprintf("driver=nbd,host=%s,port=%s,export=%s,tls-creds=tls", u.Hostname(), u.Port(), strings.TrimPrefix(u.Path, "/")),
		"-c", "write "+what, "-c", "flush", "-c", "read "+what))
}

// testImageExportImport exports and imports the volume as disk images. The content must survive
// unchanged, and importing a corrupt image must leave no volume behind.
func (h *volumeHost) testImageExportImport(content []byte) {
	h.t.Helper()
	packed, raw := filepath.Join(h.dir, "db.qcow2"), filepath.Join(h.dir, "db.img")
	for _, args := range [][]string{{"export", "db", packed}, {"import", "copy", packed}, {"export", "copy", raw, "--format", "raw"}} {
		if o := h.runCLI(append([]string{"volume"}, args...)...); o.code != 0 {
			h.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	if got, err := os.ReadFile(raw); err != nil || !bytes.Equal(got, content) {
		h.t.Errorf("the exported image differs from the original volume (%v)", err)
	}
	broken, err := os.ReadFile(packed)
	h.mustSucceed(err)
	// Corrupt the first entry of the qcow2 L1 table.
	endian.BigEndian.PutUint64(broken[endian.BigEndian.Uint64(broken[40:]):], 1<<63|512)
	h.mustSucceed(os.WriteFile(packed, broken, 0o600))
	h.runCLI("volume", "import", "broken", packed).expectFailure(h.t, exitPrecondition, "qemu-img")
	if o := h.runCLI("volume", "list", "-o", "name"); o.stdout != "volume/copy\nvolume/db\n" {
		h.t.Errorf("a failed import left %q", o.stdout)
	}
}

// testRawImageRoundTrip imports a gzip-compressed raw image, and exports it in the format that the
// file extension implies.
func (h *volumeHost) testRawImageRoundTrip(name string, size int) {
	h.t.Helper()
	content, raw, back := make([]byte, size), filepath.Join(h.dir, name+".raw"), filepath.Join(h.dir, name+"-back.raw")
	_, _ = rand.Read(content[size/2:]) // rand.Read never fails.
	h.mustSucceed(os.WriteFile(raw, content, 0o600))
	h.mustSucceed(h.runWithTimeout("gzip", raw))
	h.mustRun(nil, "volume", "import", name, raw+".gz")
	if o := h.runCLI("volume", "export", name, back); o.code != 0 {
		h.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, content) {
		h.t.Errorf("%s: an image of %d bytes differs after import and export, and has %d bytes (%v)", name, size, len(got), err)
	}
}

// TestVolumeKeepsFlushedDataAndRestrictsAccess checks that flushed data survives kill -9 and that a
// snapshot preserves every byte. Only the attached host may access the volume, and only until it is
// detached.
func TestVolumeKeepsFlushedDataAndRestrictsAccess(t *testing.T) {
	t.Parallel()
	h := startNBDCluster(t)
	h.mustRun(nil, "volume", "create", "db", "--size", "8MiB")
	first := h.attachVolume()

	before := make([]byte, 8<<20)
	rand.Read(before) //nolint:errcheck // never fails
	h.writeVolume(first, before)
	h.mustRun(nil, "snapshot", "create", "volume/db", "before")
	h.overwriteRange(first, 7, 1<<20+512, 3<<20)
	damaged := bytes.Clone(before)
	copy(damaged[1<<20+512:], bytes.Repeat([]byte{7}, 3<<20))

	server := h.Servers()[0]
	h.mustSucceed(server.Kill())
	overISCSI := h.configureISCSI(server)
	h.mustSucceed(server.Start())
	h.mustSucceed(h.AwaitUp(t.Context(), server))
	if again := h.attachVolume(); again != first {
		t.Fatalf("attachment URL after a restart = %s, want %s", again, first)
	}
	if !bytes.Equal(h.readVolume(first), damaged) {
		t.Fatal("the volume lost flushed data after kill -9")
	}

	h.mustRun(nil, "volume", "create", "twin", "--from", "db") // Clone the volume while it is still attached.
	if twin := strings.TrimSpace(h.runCLI("volume", "attach", "twin", "--host", "web1").stdout); !bytes.Equal(h.readVolume(twin), damaged) {
		t.Error("the copy differs from the source volume")
	}
	h.mustRun(nil, "volume", "detach", "twin", "--host", "web1")
	h.mustRun(nil, "volume", "delete", "twin", "--yes")

	h.runCLI("volume", "attach", "db", "--host", "web2").expectFailure(t, exitConflict, "web1")
	h.runCLI("volume", "revert", "db", "before", "--yes").expectFailure(t, exitConflict, "cairn volume detach db --host web1")
	h.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	if h.runWithTimeout("nbdinfo", "--size", h.urlWithCA(first)) == nil {
		t.Error("the URL of a deleted attachment is still served")
	}
	h.mustRun(nil, "volume", "revert", "db", "before", "--yes")
	second := h.attachVolume()
	if !bytes.Equal(h.readVolume(second), before) {
		t.Error("the volume differs from the snapshot after the revert")
	}
	h.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	h.testImageExportImport(before)
	h.testRawImageRoundTrip("unaligned", 1_000_000)
	if second == first || h.runWithTimeout("nbdinfo", "--size", h.urlWithCA(first)) == nil {
		t.Error("the deleted attachment's URL works again after a new attachment")
	}
	if overISCSI {
		h.testISCSI(server)
	}
}

// configureISCSI enables iSCSI from the server's next start, and reports whether it did. It
// requires tgtd and an iSCSI client on this machine.
func (h *volumeHost) configureISCSI(server *local.Server) bool {
	for _, program := range []string{"tgtd", "iscsi-inq"} {
		if _, err := exec.LookPath(program); err != nil {
			h.t.Run("iSCSI", func(t *testing.T) {
				t.Skipf("needs %s: apt-get install tgt libiscsi-bin qemu-block-extra", program)
			})
			return false
		}
	}
	config, err := os.ReadFile(server.File)
	h.mustSucceed(err)
	h.mustSucceed(os.WriteFile(server.File, fmt.Appendf(config, "[iscsi]\nserver = \"tgt\"\nlisten = [\"%s:3260\"]\n", server.Host), 0o600))
	return true
}

// testISCSI uses QEMU as the iSCSI initiator, and checks that data survives kill -9 of the server
// and that a detached host cannot log in.
func (h *volumeHost) testISCSI(server *local.Server) {
	h.t.Helper()
	const initiator = "iqn.2020-01.org.example:web1"
	h.mustRun(nil, "volume", "create", "lun", "--size", "8MiB", "--proto", "iscsi")
	h.runCLI("volume", "attach", "lun", "--host", "web1").expectFailure(h.t, exitUsage, "--initiator")
	attach := func() *cairnv1.ConnectionData {
		var attachment cairnv1.Attachment
		h.mustRun(&attachment, "volume", "attach", "lun", "--host", "web1", "--initiator", initiator)
		return attachment.GetConnection().GetData()
	}
	qemu := func(to *cairnv1.ConnectionData, command string) error {
		return h.runWithTimeout("qemu-io", "--object", "secret,id=chap,data="+to.GetAuthPassword(), "--image-opts", fmt.Sprintf(
			"driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,user=%s,password-secret=chap,initiator-name=%s",
			to.GetTargetPortal(), to.GetTargetIqn(), to.GetTargetLun(), to.GetAuthUsername(), initiator), "-c", command)
	}
	first := attach()
	h.mustSucceed(qemu(first, "write -f -P 7 4096 1M"))
	h.mustRun(nil, "snapshot", "create", "volume/lun", "while-attached")
	h.mustSucceed(server.Kill())
	h.mustSucceed(server.Start())
	h.mustSucceed(h.AwaitUp(h.t.Context(), server))
	if again := attach(); !proto.Equal(again, first) {
		h.t.Errorf("after a restart the connection data is %v, want %v", again, first)
	}
	h.mustSucceed(qemu(first, "read -P 7 4096 1M"))
	h.mustRun(nil, "volume", "detach", "lun", "--host", "web1")
	if qemu(first, "read 0 512") == nil {
		h.t.Error("a host that is detached can log in")
	}

	// Disable NBD, to check that an image import falls back to iSCSI.
	config, err := os.ReadFile(server.File)
	h.mustSucceed(err)
	h.mustSucceed(server.Kill())
	h.mustSucceed(os.WriteFile(server.File, regexp.MustCompile(`\[nbd\]\n.*\n`).ReplaceAll(config, nil), 0o600))
	h.mustSucceed(server.Start())
	h.waitUntil(time.Minute, "a pool without NBD", func(context.Context) (bool, error) {
		o := h.runCLI("pool", "list", "-o", "json")
		return o.code == 0 && !strings.Contains(o.stdout, `"nbd"`), nil
	})
	h.testRawImageRoundTrip("imported", 1<<20)
}

// TestFailoverDrillVerifiesVolume runs a failover drill on a volume. The standby's clone must be
// readable over NBD and match the active replica.
func TestFailoverDrillVerifiesVolume(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.mustRun(nil, "volume", "create", "db", "--size", "64MiB")
	c.mustRun(nil, "replica", "add", "volume/db")
	h := &volumeHost{c, t.TempDir()}
	ca, err := c.CA()
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(filepath.Join(h.dir, "ca-cert.pem"), ca, 0o600))
	data := make([]byte, 3<<20)
	_, _ = rand.Read(data) // rand.Read never fails.
	image := filepath.Join(h.dir, "image")
	c.mustSucceed(os.WriteFile(image, data, 0o600))
	if _, err := exec.LookPath("nbdcopy"); err != nil {
		t.Skip("needs nbdcopy: apt-get install libnbd-bin")
	}
	c.mustSucceed(h.runWithTimeout("nbdcopy", "--flush", image, h.urlWithCA(h.attachVolume())))
	c.waitUntil(30*time.Second, "a drill that finds the written data", func(context.Context) (bool, error) {
		var d cairnv1.DrillShareResponse
		c.mustRun(&d, "drill", "volume/db")
		if !d.GetIdentical() || d.GetFiles() != 1 || d.GetBytes() != 64<<20 || d.GetRtoMs() <= 0 {
			return false, fmt.Errorf("drill: %v", &d)
		}
		return d.GetSha256() != emptyVolumeSHA256, nil
	})
}

// emptyVolumeSHA256 is the checksum of an all-zero volume, which equals the SHA-256 of empty input.
const emptyVolumeSHA256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
