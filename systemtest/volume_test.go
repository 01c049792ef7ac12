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

// volumeHost is a machine that has volume "db" attached: programs that are not ours, over NBD with TLS.
type volumeHost struct {
	*cluster
	dir string // with ca-cert.pem
}

// startNBD makes one server, and a host with the CA of its cluster.
func startNBD(t *testing.T) *volumeHost {
	t.Helper()
	for _, program := range []string{"nbdcopy", "nbdinfo", "qemu-io", "qemu-img"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install libnbd-bin qemu-utils", program)
		}
	}
	c := start(t, 1)
	h := &volumeHost{c, t.TempDir()}
	ca, err := c.CA()
	c.check(err)
	c.check(os.WriteFile(filepath.Join(h.dir, "ca-cert.pem"), ca, 0o600))
	return h
}

// attach gives the volume to the host "web1" and returns the URL.
func (h *volumeHost) attach() string {
	h.t.Helper()
	var attachment cairnv1.Attachment
	h.must(&attachment, "volume", "attach", "db", "--host", "web1")
	if attachment.GetState() != "active" || len(attachment.GetUrls()) != 1 {
		h.t.Fatalf("attached: %v, want an active one with its URL", &attachment)
	}
	return attachment.GetUrls()[0]
}

// run runs a program with a deadline.
func (h *volumeHost) run(name string, args ...string) error {
	ctx, cancel := context.WithTimeout(h.t.Context(), 20*time.Second)
	defer cancel()
	if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return nil
}

// trusted is the URL for clients with libnbd that are to verify the server.
func (h *volumeHost) trusted(at string) string { return at + "?tls-certificates=" + h.dir }

// read returns every byte of the volume.
func (h *volumeHost) read(at string) []byte {
	h.t.Helper()
	file := filepath.Join(h.dir, "read")
	h.check(h.run("nbdcopy", h.trusted(at), file))
	content, err := os.ReadFile(file)
	h.check(err)
	return content
}

// write fills the volume.
func (h *volumeHost) write(at string, content []byte) {
	h.t.Helper()
	file := filepath.Join(h.dir, "write")
	h.check(os.WriteFile(file, content, 0o600))
	h.check(h.run("nbdcopy", "--flush", file, h.trusted(at)))
}

// damage overwrites a part of the volume with a pattern, flushes it and verifies it, with QEMU and the TLS of nbd-client.
func (h *volumeHost) damage(at string, pattern byte, offset, length int) {
	h.t.Helper()
	u, err := url.Parse(at)
	h.check(err)
	what := fmt.Sprintf("-P %d %d %d", pattern, offset, length)
	h.check(h.run("qemu-io", "--object", "tls-creds-x509,id=tls,endpoint=client,priority=NORMAL:-VERS-TLS-ALL:+VERS-TLS1.2,dir="+h.dir, "--image-opts",
		fmt.Sprintf("driver=nbd,host=%s,port=%s,export=%s,tls-creds=tls", u.Hostname(), u.Port(), strings.TrimPrefix(u.Path, "/")),
		"-c", "write "+what, "-c", "flush", "-c", "read "+what))
}

// images takes the volume through disk images, which come back with every byte, or not at all.
func (h *volumeHost) images(content []byte) {
	h.t.Helper()
	packed, raw := filepath.Join(h.dir, "db.qcow2"), filepath.Join(h.dir, "db.img")
	for _, args := range [][]string{{"export", "db", packed}, {"import", "copy", packed}, {"export", "copy", raw, "--format", "raw"}} {
		if o := h.cli(append([]string{"volume"}, args...)...); o.code != 0 {
			h.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	if got, err := os.ReadFile(raw); err != nil || !bytes.Equal(got, content) {
		h.t.Errorf("what came back of the image is not what the volume had (%v)", err)
	}
	broken, err := os.ReadFile(packed)
	h.check(err)
	endian.BigEndian.PutUint64(broken[endian.BigEndian.Uint64(broken[40:]):], 1<<63|512) // where its first table lies
	h.check(os.WriteFile(packed, broken, 0o600))
	h.cli("volume", "import", "broken", packed).refused(h.t, exitPrecondition, "qemu-img")
	if o := h.cli("volume", "list", "-o", "name"); o.stdout != "volume/copy\nvolume/db\n" {
		h.t.Errorf("an import that broke off left %q", o.stdout)
	}
}

// roundTrip imports a compressed raw disk, and exports it again by the extension of the file.
func (h *volumeHost) roundTrip(name string, size int) {
	h.t.Helper()
	content, raw, back := make([]byte, size), filepath.Join(h.dir, name+".raw"), filepath.Join(h.dir, name+"-back.raw")
	_, _ = rand.Read(content[size/2:]) // never fails
	h.check(os.WriteFile(raw, content, 0o600))
	h.check(h.run("gzip", raw))
	h.must(nil, "volume", "import", name, raw+".gz")
	if o := h.cli("volume", "export", name, back); o.code != 0 {
		h.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, content) {
		h.t.Errorf("%s: a disk of %d bytes came back as another of %d (%v)", name, size, len(got), err)
	}
}

// TestVolume: what a host has flushed is there after kill -9, a snapshot holds every byte, and nobody else reaches the volume: not another host,
// and not this one when it is detached.
func TestVolume(t *testing.T) {
	t.Parallel()
	h := startNBD(t)
	h.must(nil, "volume", "create", "db", "--size", "8MiB")
	first := h.attach()

	before := make([]byte, 8<<20)
	rand.Read(before) //nolint:errcheck // never fails
	h.write(first, before)
	h.must(nil, "snapshot", "create", "volume/db", "before")
	h.damage(first, 7, 1<<20+512, 3<<20)
	damaged := bytes.Clone(before)
	copy(damaged[1<<20+512:], bytes.Repeat([]byte{7}, 3<<20))

	server := h.Servers()[0]
	h.check(server.Kill())
	overISCSI := h.configureISCSI(server)
	h.check(server.Start())
	h.check(h.AwaitUp(t.Context(), server))
	if again := h.attach(); again != first {
		t.Fatalf("after a restart the attachment is at %s, and was at %s", again, first)
	}
	if !bytes.Equal(h.read(first), damaged) {
		t.Fatal("after kill -9 the volume does not hold what was flushed")
	}

	h.must(nil, "volume", "create", "twin", "--from", "db") // which is attached
	if twin := strings.TrimSpace(h.cli("volume", "attach", "twin", "--host", "web1").stdout); !bytes.Equal(h.read(twin), damaged) {
		t.Error("a copy does not hold what the volume does")
	}
	h.must(nil, "volume", "detach", "twin", "--host", "web1")
	h.must(nil, "volume", "delete", "twin", "--yes")

	h.cli("volume", "attach", "db", "--host", "web2").refused(t, exitConflict, "web1")
	h.cli("volume", "revert", "db", "before", "--yes").refused(t, exitConflict, "cairn volume detach db --host web1")
	h.must(nil, "volume", "detach", "db", "--host", "web1")
	if h.run("nbdinfo", "--size", h.trusted(first)) == nil {
		t.Error("the URL of an attachment that has ended is served")
	}
	h.must(nil, "volume", "revert", "db", "before", "--yes")
	second := h.attach()
	if !bytes.Equal(h.read(second), before) {
		t.Error("after the revert the volume does not hold what the snapshot does")
	}
	h.must(nil, "volume", "detach", "db", "--host", "web1")
	h.images(before)
	h.roundTrip("unaligned", 1_000_000)
	if second == first || h.run("nbdinfo", "--size", h.trusted(first)) == nil {
		t.Error("a new attachment brought back the URL of the old one")
	}
	if overISCSI {
		h.overISCSI(server)
	}
}

// configureISCSI lets the server serve volumes over iSCSI from its next start on, if the machine has a tgtd and a client.
func (h *volumeHost) configureISCSI(server *local.Server) bool {
	for _, program := range []string{"tgtd", "iscsi-inq"} {
		if _, err := exec.LookPath(program); err != nil {
			h.t.Logf("not tested over iSCSI: needs %s: apt-get install tgt libiscsi-bin qemu-block-extra", program)
			return false
		}
	}
	config, err := os.ReadFile(server.File)
	h.check(err)
	h.check(os.WriteFile(server.File, fmt.Appendf(config, "[iscsi]\nserver = \"tgt\"\nlisten = [\"%s:3260\"]\n", server.Host), 0o600))
	return true
}

// overISCSI takes a volume through a kill -9 of its server and the end of its attachment, under a host that is QEMU.
func (h *volumeHost) overISCSI(server *local.Server) {
	h.t.Helper()
	const initiator = "iqn.2020-01.org.example:web1"
	h.must(nil, "volume", "create", "lun", "--size", "8MiB", "--proto", "iscsi")
	h.cli("volume", "attach", "lun", "--host", "web1").refused(h.t, exitUsage, "--initiator")
	attach := func() *cairnv1.ConnectionData {
		var attachment cairnv1.Attachment
		h.must(&attachment, "volume", "attach", "lun", "--host", "web1", "--initiator", initiator)
		return attachment.GetConnection().GetData()
	}
	qemu := func(to *cairnv1.ConnectionData, command string) error {
		return h.run("qemu-io", "--object", "secret,id=chap,data="+to.GetAuthPassword(), "--image-opts", fmt.Sprintf(
			"driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,user=%s,password-secret=chap,initiator-name=%s",
			to.GetTargetPortal(), to.GetTargetIqn(), to.GetTargetLun(), to.GetAuthUsername(), initiator), "-c", command)
	}
	first := attach()
	h.check(qemu(first, "write -f -P 7 4096 1M"))
	h.must(nil, "snapshot", "create", "volume/lun", "while-attached")
	h.check(server.Kill())
	h.check(server.Start())
	h.check(h.AwaitUp(h.t.Context(), server))
	if again := attach(); !proto.Equal(again, first) {
		h.t.Errorf("after a restart the host is told %v, and before %v", again, first)
	}
	h.check(qemu(first, "read -P 7 4096 1M"))
	h.must(nil, "volume", "detach", "lun", "--host", "web1")
	if qemu(first, "read 0 512") == nil {
		h.t.Error("a host that is detached can log in")
	}

	// Import uses iSCSI where no node serves NBD.
	config, err := os.ReadFile(server.File)
	h.check(err)
	h.check(server.Kill())
	h.check(os.WriteFile(server.File, regexp.MustCompile(`\[nbd\]\n.*\n`).ReplaceAll(config, nil), 0o600))
	h.check(server.Start())
	h.await(time.Minute, "a pool without NBD", func(context.Context) (bool, error) {
		o := h.cli("pool", "list", "-o", "json")
		return o.code == 0 && !strings.Contains(o.stdout, `"nbd"`), nil
	})
	h.roundTrip("imported", 1<<20)
}

// TestVolumeDrill tries out a failover of a volume: the standby's clone answers a client over NBD, and holds what the active replica has.
func TestVolumeDrill(t *testing.T) {
	t.Parallel()
	c := start(t, 2)
	c.must(nil, "volume", "create", "db", "--size", "64MiB")
	c.must(nil, "replica", "add", "volume/db")
	h := &volumeHost{c, t.TempDir()}
	ca, err := c.CA()
	c.check(err)
	c.check(os.WriteFile(filepath.Join(h.dir, "ca-cert.pem"), ca, 0o600))
	data := make([]byte, 3<<20)
	_, _ = rand.Read(data) // never fails
	image := filepath.Join(h.dir, "image")
	c.check(os.WriteFile(image, data, 0o600))
	if _, err := exec.LookPath("nbdcopy"); err != nil {
		t.Skip("needs nbdcopy: apt-get install libnbd-bin")
	}
	c.check(h.run("nbdcopy", "--flush", image, h.trusted(h.attach())))
	c.await(30*time.Second, "a drill that finds what was written", func(context.Context) (bool, error) {
		var d cairnv1.DrillShareResponse
		c.must(&d, "drill", "volume/db")
		if !d.GetIdentical() || d.GetFiles() != 1 || d.GetBytes() != 64<<20 || d.GetRtoMs() <= 0 {
			return false, fmt.Errorf("drill: %v", &d)
		}
		return d.GetSha256() != emptyVolume, nil
	})
}

// emptyVolume is the checksum of a volume that has nothing but zeros: of nothing.
const emptyVolume = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
