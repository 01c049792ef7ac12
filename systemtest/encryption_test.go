package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	member "github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// createEncryptedType creates a type whose shares start with one replica.
func (c *cluster) createEncryptedType(name string, format cairn.Format) {
	c.t.Helper()
	args := []string{"type", "create", name, "--format", string(format)}
	for _, spec := range []string{
		"encrypted=true", "replication_type=sync", "min_copies=1", "default_replicas=1", fastInterval,
		"snapshot_support=true", "create_share_from_snapshot_support=true", "revert_to_snapshot_support=true",
		fmt.Sprint("mount_snapshot_support=", format == cairn.FormatFiles),
	} {
		args = append(args, "--spec", spec)
	}
	c.mustRun(nil, args...)
}

// plantedText is what a thief must not find. Its control is in unencrypted data, and proves the search.
type plantedText struct {
	*secretTracker
	text, control string
}

func (c *cluster) newPlantedText() *plantedText {
	s := &secretTracker{cluster: c, byOrigin: map[string]string{}, isFreeText: map[string]bool{}}
	return &plantedText{s, s.newSecret("plaintext"), rand.Text()}
}

// trackKey adds the key of a share in several encodings, and returns its ID.
func (p *plantedText) trackKey(kind, name string) string {
	p.t.Helper()
	var share cairnv1.Share
	p.mustRun(&share, kind, "show", name)
	server := p.Server(share.GetReplicas()[0].GetNode())
	saved, err := node.FetchBackup(p.t.Context(), p.unlockedConfig(server))
	p.mustSucceed(err)
	state, err := member.ReadBackup(bytes.NewReader(saved))
	p.mustSucceed(err)
	key, err := state.OpenVolumeKey(cairn.VolumeKeyID(share.GetEncryptionKeyId()))
	p.mustSucceed(err)
	for encoding, text := range map[string]string{
		"first half": string(key[:32]), "second half": string(key[32:]), "hex": hex.EncodeToString(key[:32]), "base64": base64.StdEncoding.EncodeToString(key[:30]),
	} {
		p.trackSecret("key of "+name+", "+encoding, text)
	}
	return share.GetEncryptionKeyId()
}

// searchServers searches the pools, data directories and logs, and the open files that have no name.
func (p *plantedText) searchServers() {
	p.t.Helper()
	hasControl := false
	search := func(path string) error {
		err := readDataExtents(path, func(data string) {
			p.expectNoSecrets(path, data)
			hasControl = hasControl || strings.Contains(data, p.control)
		})
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	for _, server := range p.Servers() {
		p.mustSucceed(filepath.WalkDir(server.Dir, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				return search(path)
			} else if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		}))
		if !server.Running() {
			continue
		}
		descriptors, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", server.Pid()))
		p.mustSucceed(err)
		for _, path := range descriptors {
			if target, _ := os.Readlink(path); strings.HasPrefix(target, server.Dir) && strings.HasSuffix(target, " (deleted)") {
				p.mustSucceed(search(path))
			}
		}
	}
	if !hasControl {
		p.t.Error("the search did not find the unencrypted text, so it cannot be trusted to find secrets")
	}
}

// readDataExtents skips the holes of a file, which may have gigabytes.
func readDataExtents(path string, visit func(string)) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	for end := int64(0); ; {
		start, err := file.Seek(end, unix.SEEK_DATA)
		if err == nil {
			end, err = file.Seek(start, unix.SEEK_HOLE)
		}
		if errors.Is(err, unix.ENXIO) {
			return nil
		} else if err != nil {
			return err
		}
		data, err := io.ReadAll(io.NewSectionReader(file, start, end-start))
		if err != nil {
			return err
		}
		visit(string(data))
	}
}

const plantedVolumeSize = 8 << 20

// plant writes text in a large write, a logged one and an unaligned one, and returns the volume's image.
func (c *cluster) plant(volume, text string) []byte {
	c.t.Helper()
	image, host := make([]byte, plantedVolumeSize), (&syncVolume{cluster: c, name: volume}).dial()
	for offset, size := range map[int64]int{0: unloggedSize, 1 << 20: 4096, 2<<20 + 100: 1000} {
		copy(image[offset:][:size], strings.Repeat(text, size))
		c.mustSucceed(host.Write(image[offset:][:size], offset))
	}
	c.mustSucceed(errors.Join(host.Flush(), host.Close()))
	c.mustRun(nil, "volume", "detach", volume, "--host", "web1")
	return image
}

func (c *cluster) expectImage(volume string, want []byte) {
	c.t.Helper()
	got, host := make([]byte, len(want)), (&syncVolume{cluster: c, name: volume}).dial()
	if err := errors.Join(host.Read(got, 0), host.Close()); err != nil || !bytes.Equal(got, want) {
		c.t.Fatalf("volume %s has %.20q, want %.20q: %v", volume, got, want, err)
	}
	c.mustRun(nil, "volume", "detach", volume, "--host", "web1")
}

func TestEncryptedVolumeLeavesNoPlaintext(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	if err := c.AddRepository(t.Context()); errors.Is(err, cairn.ErrNotSupported) {
		t.Skip("needs restic: apt-get install restic")
	}
	c.mustSucceed(c.Start(t.Context(), 2))
	c.addWitness()
	c.createEncryptedType("secret", cairn.FormatBlock)
	p := c.newPlantedText()
	c.mustRun(nil, "volume", "create", "control", "--size", "8MiB", "--type", cairn.LocalType)
	c.plant("control", p.control)
	c.mustRun(nil, "quota", "set", "--defaults", "--unencrypted", "0")
	c.runCLI("volume", "create", "plain", "--size", "8MiB").expectFailure(t, exitPrecondition, "requires encryption")

	var created cairnv1.Share
	c.mustRun(&created, "volume", "create", "db", "--size", "8MiB", "--type", "secret")
	v, key := &syncVolume{cluster: c, name: "db", id: created.GetId(), replicas: 1}, p.trackKey("volume", "db")
	old := c.plant("db", p.text)
	c.mustRun(nil, "snapshot", "create", "volume/db", "old")
	image := c.plant("db", p.text+"!")
	if got := c.runCLI("volume", "list", "--unencrypted", "-o", "name").stdout; got != "volume/control\n" {
		t.Errorf("the unencrypted volumes are %q", got)
	}
	if stored, _ := c.measureTree(filepath.Join(v.replicaDir(created.GetReplicas()[0]), "data")); stored > 2<<20 {
		t.Errorf("the replica uses %d bytes, so it has lost its holes", stored)
	}

	file := filepath.Join(t.TempDir(), "db.raw")
	for _, step := range []struct {
		commands []string
		replicas int
		volume   string
		want     []byte
	}{
		{[]string{"volume move db"}, 1, "db", image},
		{[]string{"replica add volume/db"}, 2, "db", image},
		{[]string{"volume promote db", "volume scrub db"}, 2, "db", image},
		{[]string{"volume create clone --from-snapshot db/old"}, 2, "clone", old},
		{[]string{"volume create copy --from db"}, 2, "copy", image},
		{[]string{"backup create volume/db --to " + local.Repository, "backup restore " + local.Repository + " volume/db --as restored"}, 2, "restored", image},
		{[]string{"volume export db " + file, "volume import imported " + file + " --format raw --type secret"}, 2, "imported", image},
		{[]string{"volume extend db 12MiB", "volume revert db old --yes"}, 2, "db", append(old, make([]byte, 4<<20)...)},
		{[]string{"backup restore " + local.Repository + " volume/db --in-place --yes"}, 2, "db", image},
	} {
		for _, command := range step.commands {
			v.runUntilAccepted(strings.Fields(command)...)
			v.replicas = step.replicas
		}
		c.expectImage(step.volume, step.want)
	}
	if p.trackKey("volume", "clone") != key || p.trackKey("volume", "restored") == key || p.trackKey("volume", "imported") == key {
		t.Error("only clones must share a key")
	}
	c.runCLI("backup", "restore", local.Repository, "volume/db", "--as", "plain", "--type", "volume").expectFailure(t, exitPrecondition, "--allow-unencrypted")

	var added cairnv1.ReplicaSync
	c.mustRun(&added, "replica", "add", "volume/imported", "--async")
	c.waitUntil(syncTimeout, "the standby's first sync point", func(ctx context.Context) (bool, error) {
		api, err := c.API()
		c.mustSucceed(err)
		list, err := api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: "volume/imported"})
		return slices.ContainsFunc(list.GetReplicas(), func(r *cairnv1.ReplicaSync) bool { return r.GetReplica().GetAsync() && r.GetLagMs() >= 0 }), err
	})
	c.mustRun(nil, "volume", "promote", "imported", "--force", "--to", added.GetReplica().GetId(), "--yes")
	c.expectImage("imported", image)

	v.awaitInSync()
	for _, server := range c.Servers()[:2] {
		p.createAndScanBundle(func(args ...string) cliResult { return c.runCLIAt([]*local.Server{server}, args...) }, "--server", server.File)
	}
	p.searchServers()
}

func TestEncryptedShareLeavesNoPlaintext(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 1, func(c *volumeShareCluster) {
		c.createEncryptedType("secret", cairn.FormatFiles)
		p := c.newPlantedText()
		content := strings.Repeat(p.text, 100)
		control := c.create("control", "share", "create", "control", "--size", "300MiB", "--proto", "nfs", "--type", cairn.LocalShareType)
		c.mustSucceed(c.mount(control.location, "control").WriteFile(c.ctx, "file", []byte(p.control)))

		s := c.create("team", "share", "create", "team", "--size", "300MiB", "--proto", "nfs", "--type", "secret")
		p.trackKey("share", "team")
		// The name is metadata, which the mount of the snapshot replays from the file system's log.
		c.mustSucceed(c.mount(s.location, "client").WriteFile(c.ctx, p.text, []byte(content)))
		c.mustRun(nil, "snapshot", "create", "team", "before")
		c.mustRun(nil, "snapshot", "allow", "team", "before", "ip", "0.0.0.0/0")
		var snapshot cairnv1.Snapshot
		c.mustRun(&snapshot, "snapshot", "show", "team", "before")
		c.mustRun(nil, "backup", "create", "team", "--to", local.Repository)
		for name, location := range map[string]string{
			"snapshot": snapshot.GetLocations()[0].GetUrl(),
			"clone":    c.create("copy", "share", "create", "copy", "--from-snapshot", "team/before").location,
			"restored": c.create("restored", "backup", "restore", local.Repository, "team", "--as", "restored").location,
		} {
			c.expectContent(c.mount(location, name), p.text, content)
		}
		p.trackKey("share", "restored")
		p.searchServers()
	})
}

func TestFileShareIsConvertedIntoEncryptedOne(t *testing.T) {
	t.Parallel()
	withPreparedVolumeShares(t, 1, "ignore_size = true\n", func(*local.Server) {}, func(c *volumeShareCluster) {
		c.createEncryptedType("secret", cairn.FormatFiles)
		p := c.newPlantedText()
		c.putFile(c.createShare("control", "1MiB"), "file", []byte(p.control))
		var old cairnv1.Share
		c.mustRun(&old, "share", "create", "team", "--size", "300MiB", "--proto", "smb")
		oldDir := filepath.Join(c.Servers()[0].PoolDir(), old.GetReplicas()[0].GetId())
		c.mustSucceed(os.WriteFile(filepath.Join(oldDir, "data", "file"), []byte(p.text), 0o644))
		c.mustRun(nil, "share", "set", "team", "--type", "secret")
		c.mustRun(nil, "task", "wait", "team")
		p.trackKey("share", "team")
		c.mustRun(nil, "snapshot", "create", "team", "after")
		if got := c.runCLI("snapshot", "download", "team", "after", "file", "-"); got.stdout != p.text {
			c.t.Errorf("downloaded %q: %s", got.stdout, got.stderr)
		}
		c.waitUntil(syncTimeout, "the deletion of the old files", func(context.Context) (bool, error) {
			_, err := os.Stat(oldDir)
			return errors.Is(err, fs.ErrNotExist), nil
		})
		p.searchServers()
	})
}
