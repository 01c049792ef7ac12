package filecopy

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newShare(t *testing.T) (Share, string) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	path := t.TempDir()
	root, err := tree.Open(unix.AT_FDCWD, path)
	must(t, err)
	t.Cleanup(root.Release)
	return Share{Root: root, CheckServed: func() error { return nil }}, path
}

// runImport sends the directory, the entries and the parts. It calls between before the parts.
func runImport(t *testing.T, share Share, entries []*pb.FileEntry, between func(), parts ...*pb.FilePart) (report *pb.CopyReport, err error) {
	requests := []*pb.ImportFilesRequest{{Entries: append([]*pb.FileEntry{{Mode: unix.S_IFDIR | 0o755}}, entries...)}, {Parts: parts}, {Done: true}}
	err = Import(t.Context(), share, &pb.ImportTarget{Replace: true}, Project{}, func() (*pb.ImportFilesRequest, error) {
		if len(requests) == 2 && between != nil {
			between()
		}
		if len(requests) == 0 {
			return nil, io.EOF
		}
		next := requests[0]
		requests = requests[1:]
		return next, nil
	}, func(response *pb.ImportFilesResponse) error { report = response.GetReport(); return nil })
	return report, err
}

func fileEntry(path string) *pb.FileEntry {
	return &pb.FileEntry{Path: []byte(path), Mode: unix.S_IFREG | 0o644, Size: 4}
}

func TestImportWritesOnlyCompleteFilesInTheShare(t *testing.T) {
	outside := t.TempDir()
	whole := &pb.FilePart{Data: []byte("data"), Last: true}
	link := &pb.FileEntry{Path: []byte("link"), Mode: unix.S_IFLNK, LinkTarget: []byte(outside)}
	for name, test := range map[string]struct {
		entries []*pb.FileEntry
		parts   []*pb.FilePart
		failed  int64
		err     error
	}{
		"short":          {[]*pb.FileEntry{fileEntry("file")}, []*pb.FilePart{{Data: []byte("da"), Last: true}}, 1, nil},
		"long":           {[]*pb.FileEntry{fileEntry("file")}, []*pb.FilePart{{Data: []byte("da")}, whole}, 1, nil},
		"abandoned":      {[]*pb.FileEntry{fileEntry("file")}, []*pb.FilePart{{Data: []byte("data")}, {Abandoned: true}}, 0, nil},
		"unfinished":     {[]*pb.FileEntry{fileEntry("file")}, []*pb.FilePart{{Data: []byte("data")}}, 0, cairn.ErrInvalid},
		"device":         {[]*pb.FileEntry{{Path: []byte("file"), Mode: unix.S_IFCHR | 0o666}}, nil, 1, nil},
		"parent":         {[]*pb.FileEntry{fileEntry("../file")}, []*pb.FilePart{whole}, 0, cairn.ErrInvalid},
		"through a link": {[]*pb.FileEntry{link, fileEntry("link/file")}, []*pb.FilePart{whole}, 0, cairn.ErrInvalid},
		"link as folder": {[]*pb.FileEntry{link, {Path: []byte("link"), Mode: unix.S_IFDIR}, fileEntry("link/file")}, nil, 1, nil},
	} {
		t.Run(name, func(t *testing.T) {
			share, path := newShare(t)
			report, err := runImport(t, share, test.entries, nil, test.parts...)
			if !errors.Is(err, test.err) || report.GetFailed() != test.failed {
				t.Errorf("error %v, want %v; report %v", err, test.err, report)
			}
			for _, dir := range []string{path, filepath.Dir(path), outside} {
				if _, err := os.Lstat(dir + "/file"); !errors.Is(err, os.ErrNotExist) {
					t.Errorf("%s/file: %v, want none", dir, err)
				}
			}
		})
	}
}

func TestImportGrantsNoPrivileges(t *testing.T) {
	share, path := newShare(t)
	e := fileEntry("file")
	e.Mode, e.Attributes = e.GetMode()|unix.S_ISUID, map[string][]byte{"trusted.x": {1}, "security.capability": {1}, "security.NTACL": {1}, "user.x": {1}}
	_, err := runImport(t, share, []*pb.FileEntry{e}, nil, &pb.FilePart{Data: []byte("data"), Last: true})
	must(t, err)
	file, err := os.Open(path + "/file")
	must(t, err)
	defer file.Close()
	got, err := describeOpen(int(file.Fd()), func(name string) bool { return name != importTag && tree.IsPreservedXattr(name) })
	if err != nil || got.GetMode()&unix.S_ISUID != 0 || len(got.GetAttributes()) != 1 || got.GetAttributes()["user.x"] == nil {
		t.Errorf("file: %v, %v", got, err)
	}
}

func TestClientsChangeDuringImportStays(t *testing.T) {
	for name, existed := range map[string]bool{"created": false, "replaced": true} {
		t.Run(name, func(t *testing.T) {
			share, path := newShare(t)
			if existed {
				must(t, os.WriteFile(path+"/file", nil, 0o644))
			}
			report, err := runImport(t, share, []*pb.FileEntry{fileEntry("file")}, func() {
				must(t, os.WriteFile(path+"/new", []byte("mine"), 0o644), os.Rename(path+"/new", path+"/file"))
			}, &pb.FilePart{Data: []byte("data"), Last: true})
			got, _ := os.ReadFile(path + "/file")
			if names, _ := os.ReadDir(path); err != nil || string(got) != "mine" || report.GetFailed() != 1 || len(names) != 1 {
				t.Errorf("content %q, entries %v, report %v, %v", got, names, report, err)
			}
		})
	}
}

func TestRestoreAdmitsOnlyThoseWhoMayEnter(t *testing.T) {
	staff, finance, hr := oldSID(1), oldSID(2), oldSID(3)
	for name, test := range map[string]struct {
		then, now, file string // whom the lists admit; now is empty if the folder was deleted
		want            []string
	}{
		"open":                   {everyone, everyone, finance, []string{finance}},
		"closed since":           {everyone, hr, everyone, []string{hr}},
		"moved in":               {hr, "", everyone, []string{hr}},
		"domain, unchanged":      {staff, staff, finance, []string{finance}},
		"domain, deleted":        {staff, "", finance, []string{finance}},
		"domain, of other users": {finance, hr, finance, []string{samba.UserSID("", 0)}},
	} {
		t.Run(name, func(t *testing.T) {
			share, path := newShare(t)
			snapshot, old := newShare(t)
			admit := func(path, sid string) error {
				list := samba.List{Owner: samba.UserSID("", 0), Group: staff, Entries: []samba.ListEntry{{SID: sid, Flags: flagsPassOn, Rights: rightsFull}}}
				return unix.Setxattr(path, samba.ListAttribute, list.Encode(), 0)
			}
			must(t, os.Mkdir(old+"/dir", 0o755), os.WriteFile(old+"/dir/file", nil, 0o644), admit(old+"/dir", test.then), admit(old+"/dir/file", test.file))
			if share.IsSMB = true; test.now != "" {
				must(t, os.Mkdir(path+"/dir", 0o755), admit(path+"/dir", test.now))
			}
			must(t, Restore(t.Context(), share, Project{IsInDomain: true}, Snapshot{snapshot.Root, snapshot.CheckServed}, &pb.RestoreFilesRequest{Path: []byte("dir/file")},
				nil, func(*pb.CopyReport) error { return nil }))
			e, err := Snapshot{Root: share.Root}.Stat(t.Context(), "dir/file")
			must(t, err)
			list, _ := samba.ParseList(e.GetAttributes()[samba.ListAttribute])
			if !slices.EqualFunc(list.Entries, test.want, func(e samba.ListEntry, sid string) bool { return e.SID == sid }) {
				t.Errorf("entries %x, want %x", list.Entries, test.want)
			}
		})
	}
}

func TestRestoreKeepsDirectoriesClosed(t *testing.T) {
	for name, test := range map[string]struct {
		path           string
		mode           os.FileMode // of the existing directory
		shouldReplace  bool
		wantMode       os.FileMode
		wantIsRestored bool
	}{
		"missing":           {"home/file", 0, false, 0o700, true},
		"closed":            {"home/file", 0o500, false, 0o500, true},
		"open":              {"home/file", 0o755, true, 0o755, false},
		"open to its group": {"home", 0o750, false, 0o750, false},
		"replaced":          {"home", 0o755, true, 0o700, true},
	} {
		t.Run(name, func(t *testing.T) {
			share, path := newShare(t)
			snapshot, old := newShare(t)
			must(t, os.Mkdir(old+"/home", 0o700), os.WriteFile(old+"/home/file", []byte("data"), 0o644))
			if test.mode != 0 {
				must(t, os.Mkdir(path+"/home", test.mode))
			}
			var report *pb.CopyReport
			must(t, Restore(t.Context(), share, Project{}, Snapshot{snapshot.Root, snapshot.CheckServed}, &pb.RestoreFilesRequest{Path: []byte(test.path), Replace: test.shouldReplace},
				nil, func(r *pb.CopyReport) error { report = r; return nil }))
			info, err := os.Stat(path + "/home")
			must(t, err)
			if _, err := os.Stat(path + "/home/file"); (err == nil) != test.wantIsRestored || (report.GetFailed() == 0) != test.wantIsRestored || info.Mode().Perm() != test.wantMode {
				t.Errorf("file: %v; directory: %v; report: %v", err, info.Mode(), report)
			}
		})
	}
}
