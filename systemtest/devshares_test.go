package systemtest

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

// devCloud is a running `cairn dev --openstack`. The environment has its client configuration.
type devCloud struct {
	t          *testing.T
	http       *http.Client
	url, token string
}

// startDevCloud starts three nodes, and logs in to OpenStack's APIs as their administrator.
func startDevCloud(t *testing.T) *devCloud {
	t.Helper()
	dir := t.TempDir()
	dev := exec.CommandContext(t.Context(), binary, "dev", "--openstack", "--nodes", "3", "--data-dir", dir)
	dev.Stderr, dev.WaitDelay, dev.SysProcAttr = t.Output(), time.Minute, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	dev.Cancel = func() error { return dev.Process.Signal(syscall.SIGTERM) }
	stdout, err := dev.StdoutPipe()
	csitest.Must(t, err)
	csitest.Must(t, dev.Start())
	t.Cleanup(func() { _ = dev.Wait() }) // The error only reports the cancellation.
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		key, value, _ := strings.Cut(strings.TrimPrefix(lines.Text(), "export "), "=")
		if t.Setenv(key, strings.Trim(value, "'")); key == "CAIRN_ADDR" {
			break
		}
	}
	clouds, err := os.ReadFile(dir + "/clouds.yaml")
	csitest.Must(t, err)
	setting := func(key string) string {
		return string(regexp.MustCompile(key + `: "?([^"\s]+)`).FindSubmatch(clouds)[1])
	}
	authority, err := os.ReadFile(setting("cacert"))
	csitest.Must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	c := &devCloud{t: t, url: strings.TrimSuffix(setting("auth_url"), "/identity/v3")}
	c.http = &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	t.Cleanup(c.http.CloseIdleConnections)
	c.call("POST /identity/v3/auth/tokens", `{"auth": {"identity": {"methods": ["password"], "password": {"user": {"id": "admin", "password": %q}}}, "scope": {"project": {"id": "default"}}}}`, setting("password"))
	return c
}

// call sends a request such as "GET /share/v2/shares", which must succeed, and returns the body.
func (c *devCloud) call(request, format string, args ...any) string {
	c.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(c.t.Context(), method, c.url+path, strings.NewReader(fmt.Sprintf(format, args...)))
	csitest.Must(c.t, err)
	r.Header = http.Header{"X-Auth-Token": {c.token}, "Content-Type": {"application/json"}, "X-Openstack-Manila-Api-Version": {"latest"}}
	response, err := c.http.Do(r)
	csitest.Must(c.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		c.t.Fatalf("%s: %s: %s, %v", request, response.Status, body, err)
	}
	if c.token == "" {
		c.token = response.Header.Get("X-Subject-Token")
	}
	return string(body)
}

// firstField returns the first string with that key in a JSON text.
func (c *devCloud) firstField(text, key string) string {
	c.t.Helper()
	match := regexp.MustCompile(`"` + key + `":\s*"([^"]*)"`).FindStringSubmatch(text)
	if match == nil {
		c.t.Fatalf("no field %s in %s", key, text)
	}
	return match[1]
}

// create creates a resource of Manila, and waits until it is available.
func (c *devCloud) create(collection, format string, args ...any) (id string) {
	c.t.Helper()
	id = c.firstField(c.call("POST /share/v2/"+collection, format, args...), "id")
	csitest.Eventually(c.t, func() error {
		if body := c.call("GET /share/v2/"+collection+"/"+id, ""); c.firstField(body, "status") != "available" {
			return fmt.Errorf("not available: %s", body)
		}
		return nil
	})
	return id
}

func (c *devCloud) run(args ...string) string {
	c.t.Helper()
	out, err := exec.CommandContext(c.t.Context(), binary, args...).CombinedOutput()
	if err != nil {
		c.t.Fatalf("cairn %v: %v: %s", args, err, out)
	}
	return string(out)
}

// mount allows access to a share, and mounts it at its current location.
func (c *devCloud) mount(id string) *nfsclient.Client {
	c.t.Helper()
	c.run("access", "allow", id, "ip", "127.0.0.1", "rw")
	var mounted *nfsclient.Client
	csitest.Eventually(c.t, func() error { // Load alone can cause a failover, which changes the location.
		location, err := url.Parse(c.firstField(c.run("share", "show", id, "-o", "json"), "url"))
		csitest.Must(c.t, err)
		mounted, err = nfsclient.Mount(c.t.Context(), nfsclient.Config{Address: location.Host, Path: location.Path, Name: id})
		return err
	})
	c.t.Cleanup(func() { _ = mounted.Close() }) // The server may be gone.
	return mounted
}

// TestDevServesMirroredShares uses synchronous shares through Manila and CSI, on nodes that share a
// loopback interface and have no service addresses.
func TestDevServesMirroredShares(t *testing.T) {
	for _, program := range []string{"mkfs.xfs", "ganesha.nfsd", "nft", "restic"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install xfsprogs nfs-ganesha nfs-ganesha-vfs nftables restic", program)
		}
	}
	withNamespacesFor(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, 5*time.Minute, func(t *testing.T) {
		csitest.Must(t, execCommand("ip", "link", "set", "lo", "up"))
		csitest.Must(t, syscall.Mount("tmpfs", "/run", "tmpfs", 0, ""))
		t.Setenv("HOME", t.TempDir())
		c := startDevCloud(t)
		c.useMirroredShareThroughManila() // Manila comes first, because any other use stores the type.
		c.useDefaultTypeThroughManila()
		c.usePairsThroughOpenStack()
		c.useMirroredShareThroughCSI()
		c.usePairsThroughCSI()
		c.expectWarningsAboutLocalShare()
	})
}

func (c *devCloud) useMirroredShareThroughCSI() {
	t := c.t
	controller := csitest.StartController(t, os.Getenv("CAIRN_CONFIG"))
	claim := csitest.Claim{
		Name: "claim", MiB: 1, Capability: csitest.Capability(csitest.ReadWriteMany, ""),
		Class: map[string]string{"protocol": "nfs", "type": cairn.MirroredShareType},
	}
	limited := claim.Request()
	limited.CapacityRange.LimitBytes = 100 << 20
	_, err := controller.CreateVolume(t.Context(), limited)
	csitest.ExpectError(t, err, codes.OutOfRange, "needs 300MiB")
	created, err := controller.CreateVolume(t.Context(), claim.Request())
	if err != nil || created.GetVolume().GetCapacityBytes() != cairn.MinVolumeShareSize {
		t.Fatalf("a claim of 1 MiB gets %v, %v", created, err)
	}
	volume := controller.Create(claim)
	csitest.Must(t, c.mount(volume.ID).Mkdir(t.Context(), "data"))

	restore, clone := claim, claim
	restore.Name, restore.Snapshot = "restored", controller.Snapshot(volume, "first")
	clone.Name, clone.Clone = "clone", volume.ID
	for _, copied := range []csitest.Claim{restore, clone} {
		v := controller.Create(copied)
		csitest.Must(t, c.mount(v.ID).Rename(t.Context(), "data", "renamed"))
		controller.Delete(v)
	}
	expanded, err := controller.ControllerExpandVolume(t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: volume.ID, CapacityRange: &csi.CapacityRange{RequiredBytes: 400 << 20}})
	if err != nil || expanded.GetCapacityBytes() != 400<<20 || expanded.GetNodeExpansionRequired() {
		t.Fatalf("expansion: %v, %v", expanded, err)
	}
	c.run("share", "scrub", volume.ID)
	if out := c.run("share", "promote", volume.ID); !strings.Contains(out, "must mount it again") {
		t.Errorf("a promotion without a service address prints:\n%s", out)
	}
	csitest.Must(t, c.mount(volume.ID).Rename(t.Context(), "data", "promoted"))
}

func (c *devCloud) useMirroredShareThroughManila() {
	csitest.Eventually(c.t, func() error { // A node may have yet to register its pools.
		if types := c.call("GET /share/v2/types", ""); !strings.Contains(types, cairn.MirroredShareType) {
			return fmt.Errorf("the type is not listed: %s", types)
		}
		return nil
	})
	share := c.create("shares", `{"share": {"size": 1, "share_proto": "NFS", "share_type": %q}}`, cairn.MirroredShareType)
	if got := c.firstField(c.call("GET /share/v2/shares/"+share, ""), "replication_type"); got != "dr" {
		c.t.Errorf("Manila shows the replication type %q, want dr", got)
	}
	if replicas := c.call("GET /share/v2/share-replicas?share_id="+share, ""); strings.Count(replicas, `"replica_state"`) != 3 {
		c.t.Errorf("replicas: %s; want three", replicas)
	}
	for _, path := range []string{"share-replicas?share_id=" + share, "shares/" + share + "/instances"} {
		if state := c.firstField(c.call("GET /share/v2/"+path, ""), "replica_state"); state != "active" {
			c.t.Errorf("%s: the first is %s, want the active one", path, state)
		}
	}
	csitest.Must(c.t, c.mount(share).Mkdir(c.t.Context(), "data"))
	snapshot := c.create("snapshots", `{"snapshot": {"share_id": %q}}`, share)
	clone := c.create("shares", `{"share": {"share_proto": "NFS", "snapshot_id": %q}}`, snapshot)
	csitest.Must(c.t, c.mount(clone).Rename(c.t.Context(), "data", "renamed"))
	c.call("POST /share/v2/shares/"+clone+"/action", `{"soft_delete": null}`)
	c.call("DELETE /share/v2/shares/"+clone, "")
}

// useDefaultTypeThroughManila needs a share on a volume, because the dir pools take no other
// snapshots over NFS.
func (c *devCloud) useDefaultTypeThroughManila() {
	share := c.create("shares", `{"share": {"size": 1, "share_proto": "NFS"}}`)
	csitest.Must(c.t, c.mount(share).Mkdir(c.t.Context(), "data"))
	snapshot := c.create("snapshots", `{"snapshot": {"share_id": %q}}`, share)
	clone := c.create("shares", `{"share": {"share_proto": "NFS", "share_type": "default", "snapshot_id": %q}}`, snapshot)
	csitest.Must(c.t, c.mount(clone).Rename(c.t.Context(), "data", "renamed"))
	c.call("DELETE /share/v2/shares/"+clone, "")
	mirror := c.create("share-replicas", `{"share_replica": {"share_id": %q}}`, share)
	c.call("POST /share/v2/share-replicas/"+mirror+"/action", `{"resync": null}`)
}

// expectWarningsAboutLocalShare uses the type that release 0.4.0 gave to shares of the default type.
func (c *devCloud) expectWarningsAboutLocalShare() {
	dir := c.t.TempDir()
	csitest.Must(c.t, syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
	for _, step := range []struct{ command, warnings string }{
		{"cairn share create old --size 300MiB --proto nfs --type local-share; cairn schedule list", ""},
		{"cairn schedule set type/default 1w --keep 1", "snapshot"},
		{"cairn schedule list", "snapshot"},
		{"cairn schedule set old never; cairn schedule list", ""},
		{"cairn repository add nas /mnt/nas; cairn type set default --backup-schedule 1w --backup-to nas --backup-keep 1", "backup"},
		{"echo 'types: [{name: default, backups: {when: 1w, keep: 2, to: nas}}]' | cairn apply -f -", "backup"},
		{"cairn backup schedule", "backup"},
		{"cairn share set old --type default; cairn backup schedule", ""},
	} {
		out := runShell(c.t, dir, step.command)
		for _, kind := range []string{"backup", "snapshot"} {
			if got := strings.Contains(out, kind+" schedule of type default omits share/old of"); got != (kind == step.warnings) {
				c.t.Errorf("%s: warns of the %s schedule: %t", step.command, kind, got)
			}
		}
	}
}
