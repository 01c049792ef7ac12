package backup

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// writeLongPath creates a file with an extended attribute, whose path below dir has that length.
func writeLongPath(t *testing.T, dir string, length int) (path string) {
	for path = "plans/"; len(path) < length-250; {
		path += strings.Repeat("d", 200) + "/"
	}
	root, err := os.OpenRoot(dir)
	must(t, err)
	defer root.Close()
	must(t, root.MkdirAll(path, 0o700))
	path += strings.Repeat("f", length-len(path))
	file, err := root.Create(path)
	must(t, err)
	_, err = file.WriteString("far")
	must(t, errors.Join(err, unix.Fsetxattr(int(file.Fd()), "user.a", []byte("b"), 0), file.Close()))
	return path
}

// expectOmission backs up the share docs, and checks what the backup says it lacks.
func (c *cluster) expectOmission(want string) (id string) {
	c.t.Helper()
	saved, err := c.owner.store.Save(c.t.Context(), saver.Job{Share: c.View().Share("docs"), Repository: c.r.Name, Planned: true})
	must(c.t, err)
	listed, err := c.r.findBackup(c.t.Context(), saved.ID)
	must(c.t, err)
	for _, got := range []string{saved.Omitted, listed.Omitted} {
		if !strings.Contains(got, want) || (got == "") != (want == "") || len(got) > 700 {
			c.t.Errorf("the backup lacks %q, want %q", got, want)
		}
	}
	return saved.ID
}

func TestLongPathIsNamed(t *testing.T) {
	withEachRestic(t, func(t *testing.T) {
		const tooLong = `" has more than 3839 bytes`
		for name, test := range map[string]struct {
			length           int
			omitted, warning string
		}{
			"the longest that is complete": {maxPathLength, "", ""},
			"saved, but not restored":      {unix.PathMax - 1, tooLong, `are not restored, such as "plans/ddd`},
			"not saved":                    {unix.PathMax + 500, tooLong, `is incomplete: "plans/ddd`},
		} {
			t.Run(name, func(t *testing.T) {
				c, target := newCluster(t, "docs"), t.TempDir()
				path := writeLongPath(t, c.dir+"/r-docs", test.length)
				warnings, err := c.r.RestoreTree(t.Context(), c.expectOmission(test.omitted), target, nil)
				must(t, err)
				if got := strings.Join(warnings, "\n"); !strings.Contains(got, test.warning) || (got == "") != (test.warning == "") {
					t.Errorf("the restore warns %q, want %q", got, test.warning)
				}
				if data, err := os.ReadFile(target + "/file"); len(data) != fileSize {
					t.Errorf("the other file has %d bytes: %v", len(data), err)
				}
				if data, err := os.ReadFile(filepath.Join(target, path)); test.warning == "" && string(data) != "far" {
					t.Errorf("the file has %q: %v", data, err)
				}
			})
		}
	})
}

func TestNativeUnreadableFileIsNamed(t *testing.T) {
	withEachRestic(t, func(t *testing.T) {
		c, dir := newCluster(t, "docs"), t.TempDir()
		device := disktest.Device(t, dir, 128<<20)
		disktest.Run(t, "mkfs.btrfs", "-q", device)
		disk := disktest.Mount(t, device)
		must(t, errors.Join(os.RemoveAll(c.dir+"/r-docs"), os.Symlink(disk, c.dir+"/r-docs")))
		c.change("docs")
		complete := c.expectOmission("")

		// Btrfs returns EIO for data that fails its checksum.
		data := bytes.Repeat([]byte("rotten data "), 1000)
		file, err := os.Create(disk + "/rotten")
		must(t, err)
		_, err = file.Write(data)
		must(t, errors.Join(err, file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED), file.Close()))
		image, err := os.ReadFile(dir + "/image")
		must(t, err)
		raw, err := os.OpenFile(dir+"/image", os.O_WRONLY, 0)
		must(t, err)
		_, err = raw.WriteAt([]byte("R"), int64(bytes.Index(image, data)))
		must(t, errors.Join(err, raw.Close()))

		const want = `"rotten" cannot be read (input/output error)`
		c.expectOmission(want)
		c.change("docs")
		count := countCalls(t)
		newest := c.expectOmission(want)
		if runs := count(" backup "); runs != 1 {
			t.Errorf("restic ran %d times for a file that was known to be unreadable", runs)
		}
		must(t, c.restore("docs", newest))
		c.settle()
		c.expectBackups(complete, newest)
		c.expectCondition("")

		must(t, os.Remove(disk+"/file"))
		// Only restic 0.18 creates an empty backup.
		empty, err := c.owner.store.Save(t.Context(), saver.Job{Share: c.View().Share("docs"), Repository: c.r.Name, Planned: true})
		if !strings.Contains(fmt.Sprint(empty.Omitted, err), want) {
			t.Errorf("without a readable file: %v", err)
		}
		c.change("docs")
		must(t, os.Remove(disk+"/rotten"))
		healed := c.expectOmission("")
		c.settle()
		c.expectBackups(healed)
	})
}

func TestNativeUnreadableInodeIsNamed(t *testing.T) {
	c, device := newCluster(t, "docs"), disktest.Formatted(t, "ext4")
	disktest.Run(t, "sh", "-ec", `printf '%s\n' "write $1/r-docs/file file" "mkdir dir" "cd dir" "write /dev/null bad" "write /dev/null good" "clri bad" | debugfs -w "$0"`, device, c.dir)
	must(t, errors.Join(os.RemoveAll(c.dir+"/r-docs"), os.Symlink(disktest.Mount(t, "-o", "ro,errors=continue", device), c.dir+"/r-docs")))
	must(t, c.restore("docs", c.expectOmission(`"dir/bad" cannot be read (`)))
}

func TestCommittedRunOfIncompleteTaskIsIncomplete(t *testing.T) {
	all := []Backup{{Task: "a"}, {}, {Task: "b"}, {Task: "b", Omitted: "x"}, {Omitted: "y"}}
	if markFailedRuns(all); all[0].Omitted+all[1].Omitted != "" || all[2].Omitted != "x" {
		t.Errorf("got %+v", all)
	}
}
