package gateway

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path"
	"strings"
	"time"

	dav "golang.org/x/net/webdav"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// FilesPath is the URL prefix that has one folder per project, with the project's shares by name.
// Users browse it, and clients such as Windows query every parent folder before they open a share.
const FilesPath = "/files/"

// IsIndexPath reports whether path is a parent folder of shares, such as /files/PROJECT. Index
// serves these folders.
func IsIndexPath(path string) bool {
	path = strings.TrimSuffix(path, "/")
	return path == "" || path == "/shares" || path == "/files" || strings.HasPrefix(path, FilesPath) && strings.Count(path, "/") == 2
}

// ShareResolver returns a function that resolves a project and share name to the share's ID, or to
// "" if there is no such share.
func ShareResolver(state Viewer) func(project, name string) cairn.ShareID {
	return func(project, name string) cairn.ShareID {
		if share := state.View().ShareByName(cairn.ProjectID(project), cairn.FormatFiles, name); share != nil {
			return share.ID
		}
		return ""
	}
}

// Viewer reads the node's own copy of the state.
type Viewer interface{ View() *fsm.View }

// Index serves the parent folders of the shares, such as /files/PROJECT. Each client sees the
// shares that it may read.
type Index struct {
	State Viewer
	Home  string // redirect target for a browser that requests /
	// MayRead reports whether the rules of a share admit the client.
	MayRead func([]cairn.AccessRule, *http.Request) bool
	// CheckPropfind validates the request, and writes the error response if it returns false.
	CheckPropfind func(http.ResponseWriter, *http.Request) bool
}

// ServeHTTP implements http.Handler.
func (f Index) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.Method == http.MethodGet && r.URL.Path == "/":
		http.Redirect(w, r, f.Home, http.StatusFound) // A user has typed the node's address into a browser.
		return
	case r.Method != http.MethodOptions && r.Method != "PROPFIND":
		w.Header().Set("Allow", "OPTIONS, PROPFIND")
		http.Error(w, "this is a list of shares, which WebDAV clients can open", http.StatusMethodNotAllowed)
		return
	}
	seen := listing{}
	if r.Method == "PROPFIND" {
		if seen = f.listReadableShares(r); len(seen) == 0 {
			w.Header().Set("WWW-Authenticate", `Basic realm="cairn", charset="UTF-8"`)
			http.Error(w, "no share allows this client without a password, or the password is wrong", http.StatusUnauthorized)
			return
		}
	}
	if !f.CheckPropfind(w, r) {
		return
	}
	seen.addFolder("/files", time.Time{})
	seen.addFolder("/shares", time.Time{})
	handler := dav.Handler{FileSystem: seen, LockSystem: dav.NewMemLS()}
	handler.ServeHTTP(w, r)
}

// listReadableShares returns the shares that the client may read, with their parent folders.
func (f Index) listReadableShares(r *http.Request) listing {
	view, seen := f.State.View(), listing{}
	for share := range view.Shares("") {
		if share.Deleted() || !share.Protocol.Traits().Relayed || !f.MayRead(ShareAccessRules(view, share.ID), r) {
			continue
		}
		created := time.Unix(0, share.CreatedAt)
		seen.addFolder("/shares/"+string(share.ID), created)
		seen.addFolder(FilesPath+string(share.Project)+"/"+share.Name, created)
	}
	return seen
}

// ShareAccessRules returns the access rules of a share, without those of its snapshots.
func ShareAccessRules(view *fsm.View, share cairn.ShareID) (rules []cairn.AccessRule) {
	for rule := range view.RulesOf(share, "") {
		rules = append(rules, *rule)
	}
	return rules
}

// listing is a read-only file system that contains only folders, keyed by path.
type listing map[string]*folder

type folder struct {
	name     string
	created  time.Time
	children []fs.FileInfo
}

func (l listing) addFolder(at string, created time.Time) *folder {
	if known := l[at]; known != nil {
		return known
	}
	one := &folder{name: path.Base(at), created: created}
	l[at] = one
	if at != "/" {
		parent := l.addFolder(path.Dir(at), time.Time{})
		parent.children = append(parent.children, one)
	}
	return one
}

// Stat implements webdav.FileSystem.
func (l listing) Stat(_ context.Context, name string) (os.FileInfo, error) {
	if one := l[path.Clean("/"+name)]; one != nil {
		return one, nil
	}
	return nil, fs.ErrNotExist
}

// OpenFile implements webdav.FileSystem.
func (l listing) OpenFile(ctx context.Context, name string, _ int, _ os.FileMode) (dav.File, error) {
	if _, err := l.Stat(ctx, name); err != nil {
		return nil, err
	}
	return l[path.Clean("/"+name)], nil
}

func (listing) Mkdir(context.Context, string, os.FileMode) error { return errors.ErrUnsupported }
func (listing) RemoveAll(context.Context, string) error          { return errors.ErrUnsupported }
func (listing) Rename(context.Context, string, string) error     { return errors.ErrUnsupported }

func (f *folder) Name() string                       { return f.name }
func (f *folder) Size() int64                        { return 0 }
func (f *folder) Mode() fs.FileMode                  { return fs.ModeDir | 0o755 }
func (f *folder) ModTime() time.Time                 { return f.created }
func (f *folder) IsDir() bool                        { return true }
func (f *folder) Sys() any                           { return nil }
func (f *folder) Stat() (fs.FileInfo, error)         { return f, nil }
func (f *folder) Readdir(int) ([]fs.FileInfo, error) { return f.children, nil }
func (f *folder) Close() error                       { return nil }
func (f *folder) Read([]byte) (int, error)           { return 0, errors.ErrUnsupported }
func (f *folder) Write([]byte) (int, error)          { return 0, errors.ErrUnsupported }
func (f *folder) Seek(int64, int) (int64, error)     { return 0, errors.ErrUnsupported }
