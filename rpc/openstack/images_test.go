package openstack_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// nova records external events, and reports disks. The real Nova needs a hypervisor for both.
type nova struct {
	*httptest.Server
	events chan string // microversion and body
	status atomic.Int32
	disks  sync.Map // novaDisk by instance and volume
}

func startNova(t *testing.T) *nova {
	n := &nova{events: make(chan string, 10)}
	n.status.Store(http.StatusOK)
	routes := http.NewServeMux()
	routes.HandleFunc("POST /v2.1/os-server-external-events", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // The test compares the text.
		w.WriteHeader(int(n.status.Load()))
		n.events <- r.Header.Get("X-Openstack-Nova-Api-Version") + " " + string(body)
	})
	routes.HandleFunc("GET /v2.1/servers/{instance}/os-volume_attachments/{volume}", n.showDisk)
	n.Server = httptest.NewServer(routes)
	t.Cleanup(n.Close)
	return n
}

func (e *existingCloud) expectEvent(version, name, instance, volume string) {
	e.t.Helper()
	e.await("Nova's event", func() bool { return len(e.nova.events) > 0 })
	if got, want := <-e.nova.events, fmt.Sprintf(`%s {"events":[{"name":%q,"server_uuid":%q,"tag":%q}]}`, version, name, instance, volume); got != want {
		e.t.Errorf("Nova got %s, want %s", got, want)
	}
}

// testDisk returns 3 MiB with a hole between the two values.
func testDisk(first, last byte) []byte {
	return bytes.Join([][]byte{bytes.Repeat([]byte{first}, 1<<20), make([]byte, 1<<20), bytes.Repeat([]byte{last}, 1<<20)}, nil)
}

// qemuImg runs qemu-img in a directory where the file "in" has the input, and returns the file
// "out".
func (c *cloud) qemuImg(input []byte, args string) []byte {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), "qemu-img", strings.Fields(args)...)
	cmd.Dir = c.t.TempDir()
	c.must(os.WriteFile(cmd.Dir+"/in", input, 0o600))
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("qemu-img %s: %v: %s", args, err, out)
	}
	output, err := os.ReadFile(cmd.Dir + "/out")
	c.must(err)
	return output
}

// createImage stores an image in Glance. fields is JSON without braces.
func (e *existingCloud) createImage(format, fields string, data []byte) string {
	e.t.Helper()
	id := e.glance.expect(201, "POST /v2/images", fmt.Sprintf(`{"container_format": "bare", "disk_format": %q, %s}`, format, fields)).get("id")
	if data != nil {
		e.glance.expect(204, "PUT /v2/images/"+id+"/file", string(data), "Content-Type: application/octet-stream")
	}
	return id
}

func (e *existingCloud) createVolumeFrom(image, status string) (path string) {
	e.t.Helper()
	path = "/volume/v3/volumes/" + e.ann.expect(202, "POST /volume/v3/volumes", fmt.Sprintf(`{"volume": {"size": 1, "imageRef": %q}}`, image)).get("volume.id")
	e.ann.awaitField(path, "volume.status", status)
	return path
}

// expectData uploads a volume to Glance, and compares the start of the image with want.
func (e *existingCloud) expectData(path string, want []byte) (image response) {
	e.t.Helper()
	id := e.ann.expect(202, "POST "+path+"/action", `{"os-volume_upload_image": {"image_name": "copy", "disk_format": "qcow2"}}`).get("os-volume_upload_image.image_id")
	e.ann.awaitField(path, "volume.status", "available")
	data := []byte(e.glance.expect(200, "GET /v2/images/"+id+"/file", "").body)
	if got := e.qemuImg(data, fmt.Sprintf("dd -f qcow2 -O raw if=in of=out bs=1M count=%d", len(want)>>20)); !bytes.Equal(got, want) {
		e.t.Errorf("volume %s: has other data than the image", path)
	}
	return e.glance.expect(200, "GET /v2/images/"+id, "")
}

func (e *existingCloud) expectFields(got response, want map[string]string) {
	e.t.Helper()
	for field, value := range want {
		if got.get(field) != value {
			e.t.Errorf("%s: got %q, want %q", field, got.get(field), value)
		}
	}
}

func (e *existingCloud) awaitMessage(path, text string) {
	e.t.Helper()
	e.await("the message "+text, func() bool {
		return strings.Contains(e.ann.expect(200, "GET /volume/v3/messages?resource_type=volume&resource_uuid="+filepath.Base(path), "").body, text)
	})
}

func testImageRoundTrip(_ *testing.T, e *existingCloud) {
	disk := testDisk(1, 2)
	(&session{e.cloud, e.keystone.token}).expect(200, "POST /volume/v3/types", `{"volume_type": {"name": "boot"}}`)
	id := e.createImage("qcow2", `"name": "in:Debian 12", "cinder_img_volume_type": "boot", "hw_disk_bus": "scsi", "signature_verified": "True"`, e.qemuImg(disk, "convert -c -f raw -O qcow2 in out"))
	path := e.createVolumeFrom("in:Debian 12", "available")
	e.expectFields(e.ann.expect(200, "GET "+path, ""), map[string]string{
		"volume.bootable": "true", "volume.volume_type": "boot", "volume.attachments.#": "0", "volume.volume_image_metadata.image_id": id,
		"volume.volume_image_metadata.hw_disk_bus": "scsi", "volume.volume_image_metadata.signature_verified": "",
	})
	e.expectFields(e.expectData(path, disk), map[string]string{"status": "active", "owner": e.project, "hw_disk_bus": "scsi", "image_id": ""})
}

func testCorruptedUpload(_ *testing.T, e *existingCloud) {
	path := "/volume/v3/volumes/" + e.ann.createVolume("data")
	e.corruptsUploads.Store(true)
	defer e.corruptsUploads.Store(false)
	id := e.ann.expect(202, "POST "+path+"/action", `{"os-volume_upload_image": {"image_name": "copy", "disk_format": "qcow2"}}`).get("os-volume_upload_image.image_id")
	e.awaitMessage(path, "another checksum")
	e.ann.awaitField(path, "volume.status", "available")
	e.await("the image's deletion", func() bool { return e.glance.do("GET /v2/images/"+id, "").status == http.StatusNotFound })
}

func testInterruptedUpload(t *testing.T, e *existingCloud) {
	volume := e.ann.createVolume("data")
	path := "/volume/v3/volumes/" + volume
	finished := e.expectData(path, make([]byte, 1<<20)).get("id")
	e.glanceDies.Store(true)
	defer e.glanceDies.Store(false)
	unfinished := e.ann.expect(202, "POST "+path+"/action", `{"os-volume_upload_image": {"image_name": "copy", "disk_format": "qcow2", "protected": true}}`,
		"OpenStack-API-Version: volume 3.1").get("os-volume_upload_image.image_id")
	e.ann.awaitField(path, "volume.status", "available")
	e.restart() // The node forgets the upload.
	e.glanceDies.Store(false)
	e.glance.expect(200, "GET /v2/images/"+unfinished, "")

	// A node can die before it removes the record of a complete image, and a member can forge one.
	admin := &session{e.glance.cloud, e.keystone.token}
	foreign := admin.expect(201, "POST /v2/images", `{"visibility": "public"}`).get("id")
	_, err := e.api.Annotations().Annotate(t.Context(), &pb.AnnotateRequest{Id: volume, Set: map[string]string{"openstack/upload/" + finished: volume, "openstack/upload/" + foreign: volume}})
	e.must(err)
	(&session{e.cloud, e.keystone.token}).expect(200, "GET "+path, "")
	e.await("the removal of all records", func() bool {
		e.ann.expect(200, "GET "+path, "")
		got, err := e.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: volume})
		e.must(err)
		return !strings.Contains(fmt.Sprint(got.GetShare().GetAnnotations()), "openstack/upload/")
	})
	admin.expect(404, "GET /v2/images/"+unfinished, "")
	admin.expect(200, "GET /v2/images/"+finished, "")
	admin.expect(200, "GET /v2/images/"+foreign, "")
}

// proxyGlance returns the URL of a proxy that on demand changes the first byte of uploads, replaces
// the user's token, or fails.
func (e *existingCloud) proxyGlance(t *testing.T, address string) string {
	target, err := url.Parse(address)
	e.keystone.must(err)
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		if token := e.tokenForGlance.Load(); token != nil {
			r.Out.Header.Set("X-Auth-Token", *token)
		}
		if r.SetURL(target); r.In.Method == http.MethodPut && e.corruptsUploads.Load() {
			_, _ = r.In.Body.Read(make([]byte, 1)) // After an error, the upload fails as too short.
			r.Out.Body = io.NopCloser(io.MultiReader(strings.NewReader("?"), r.In.Body))
		}
	}}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if e.glanceDies.Load() && r.Method != http.MethodPost {
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func testUnsuitableImages(t *testing.T, e *existingCloud) {
	private := (&session{e.glance.cloud, e.keystone.token}).expect(201, "POST /v2/images", `{"visibility": "private"}`).get("id")
	data := []byte("data")
	e.createImage("raw", `"name": "twin"`, data)
	e.createImage("raw", `"name": "twin"`, data)
	before := e.ann.expect(200, "GET /volume/v3/volumes", "").get("volumes.#")
	for _, test := range []struct {
		name, ref string
		status    int
		text      string
	}{
		{"another project's", private, 400, "does not exist"},
		{"unknown name", "../x?y", 400, "does not exist"},
		{"ambiguous name", "twin", 409, "use an ID"},
		{"without data", e.createImage("raw", `"name": "a"`, nil), 400, "not active"},
		{"of a volume-backed server", e.createImage("raw", `"block_device_mapping": "[]"`, []byte{}), 400, "only refers to the snapshots"},
		{"minimum size", e.createImage("raw", `"min_disk": 2`, data), 400, "needs a volume of 2 GiB"},
		{"other format", e.createImage("vdi", `"name": "b"`, e.qemuImg(testDisk(1, 2), "convert -f raw -O vdi in out")), 400, "convert it to raw or qcow2"},
		{"long property", e.createImage("raw", fmt.Sprintf(`"notes": %q`, strings.Repeat("x", 2000)), data), 400, "notes"},
	} {
		got := e.ann.do("POST /volume/v3/volumes", fmt.Sprintf(`{"volume": {"size": 1, "imageRef": %q}}`, test.ref))
		if got.status != test.status || !strings.Contains(got.body, test.text) {
			t.Errorf("%s: got %d %s, want %d with %q", test.name, got.status, got.body, test.status, test.text)
		}
	}
	e.ann.awaitField("/volume/v3/volumes", "volumes.#", before)
}

func testDamagedImages(_ *testing.T, e *existingCloud) {
	disk := testDisk(1, 2)
	changed := e.createImage("raw", `"name": "changed"`, disk)
	e.must(os.WriteFile(filepath.Join(e.glanceDir, "images", changed), testDisk(1, 3), 0o600))
	for text, image := range map[string]string{
		"another checksum":     changed,
		"needs a parent image": e.createImage("qcow2", `"name": "child"`, e.qemuImg(disk, "create -f qcow2 -b in -F raw out")),
		"is declared as raw":   e.createImage("raw", `"name": "mislabelled"`, e.qemuImg(disk, "convert -f raw -O qcow2 in out")),
	} {
		path := e.createVolumeFrom(image, "error")
		e.awaitMessage(path, text)
		e.ann.expect(400, "POST /volume/v3/attachments", fmt.Sprintf(`{"attachment": {"volume_uuid": %q}}`, filepath.Base(path)))
		e.ann.expect(202, "DELETE "+path, "")
		e.ann.awaitGone(path)
	}
}

// reserve creates an attachment without a host, and returns its path.
func (e *existingCloud) reserve(volume, instance string) (path string) {
	e.t.Helper()
	body := fmt.Sprintf(`{"attachment": {"volume_uuid": %q, "instance_uuid": %q}}`, volume, instance)
	return "/volume/v3/attachments/" + e.ann.expect(200, "POST /volume/v3/attachments", body).get("attachment.id")
}

func testReimage(_ *testing.T, e *existingCloud) {
	old, next := bytes.Repeat([]byte{9}, 4<<20), testDisk(1, 2)
	path := e.createVolumeFrom(e.createImage("raw", `"os_distro": "old"`, old), "available")
	image, instance := e.createImage("raw", `"name": "next"`, next), uuid.NewString()
	attachment := e.reserve(filepath.Base(path), instance)
	e.ann.expect(400, "POST "+path+"/action", fmt.Sprintf(`{"os-reimage": {"image_id": %q}}`, image))
	e.ann.expect(202, "POST "+path+"/action", fmt.Sprintf(`{"os-reimage": {"image_id": %q, "reimage_reserved": true}}`, image))
	e.expectEvent("2.93", "volume-reimaged", instance, filepath.Base(path))
	e.expectFields(e.ann.expect(200, "GET "+path, ""), map[string]string{
		"volume.status": "reserved", "volume.volume_image_metadata.image_name": "next", "volume.volume_image_metadata.os_distro": "",
	})
	e.ann.expect(200, "DELETE "+attachment, "")
	e.expectData(path, append(next, make([]byte, len(old)-len(next))...))

	e.reserve(filepath.Base(path), instance)
	e.must(os.WriteFile(filepath.Join(e.glanceDir, "images", image), testDisk(1, 3), 0o600))
	e.ann.expect(202, "POST "+path+"/action", fmt.Sprintf(`{"os-reimage": {"image_id": %q, "reimage_reserved": true}}`, image))
	e.ann.awaitField(path, "volume.status", "error")
}

func testExtensionEvent(_ *testing.T, e *existingCloud) {
	volume, instance := e.ann.createVolume("data"), uuid.NewString()
	path, attachment := "/volume/v3/volumes/"+volume, e.reserve(volume, instance)
	e.ann.expect(200, "PUT "+attachment, `{"attachment": {"connector": {"host": "hypervisor"}}}`)
	e.ann.expect(204, "POST "+attachment+"/action", `{"os-complete": null}`)
	e.ann.expect(400, "POST "+path+"/action", `{"os-volume_upload_image": {"image_name": "copy", "force": true}}`)

	e.nova.status.Store(http.StatusServiceUnavailable)
	e.ann.expect(202, "POST "+path+"/action", `{"os-extend": {"new_size": 2}}`)
	e.expectEvent("2.51", "volume-extended", instance, volume)
	e.nova.status.Store(http.StatusOK)
	e.expectEvent("2.51", "volume-extended", instance, volume)
	e.expectFields(e.ann.expect(200, "GET "+path, ""), map[string]string{"volume.status": "in-use", "volume.size": "2"})

	e.nova.status.Store(http.StatusMultiStatus)
	e.ann.expect(202, "POST "+path+"/action", `{"os-extend": {"new_size": 3}}`)
	e.expectEvent("2.51", "volume-extended", instance, volume)
	e.awaitMessage(path, "Nova did not accept it")
}

// Four downloads stall, which the real Glance cannot be made to do, and the fifth import is queued.
func TestImportsFailVisiblyWhenTheirNodeStops(t *testing.T) {
	t.Parallel()
	image := uuid.NewString()
	glance := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/file") {
			<-r.Context().Done()
			return
		}
		_, _ = fmt.Fprintf(w, `{"id": %q, "status": "active", "size": 512, "disk_format": "raw", "container_format": "bare"}`, image)
	}))
	t.Cleanup(glance.Close)
	c := startCloud(t, "[openstack.glance]", fmt.Sprintf("url = %q\ndir = %q", glance.URL, t.TempDir()))
	e := &existingCloud{cloud: c, ann: c.member("ann")}
	var paths []string
	for range 5 {
		paths = append(paths, e.createVolumeFrom(image, "downloading"))
	}
	c.restart()
	for _, path := range paths {
		e.ann.awaitField(path, "volume.status", "error")
		e.awaitMessage(path, "a node has stopped")
	}
}
