package systemtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloudsoda/go-smb2"
)

// fileChange is a step in the life of a document.
type fileChange string

const (
	newFolder      fileChange = "new folder"
	creation       fileChange = "creation"
	firstWrite     fileChange = "first write"
	appending      fileChange = "append"
	overwriting    fileChange = "overwrite"
	flushing       fileChange = "flush"
	writingThrough fileChange = "write-through"
	closing        fileChange = "close"
	backdating     fileChange = "modification time"
	renaming       fileChange = "rename"
	deletion       fileChange = "deletion"
)

// clerk is an SMB client that works on one document after another, and records what the server has
// acknowledged.
type clerk struct {
	share *volumeShare
	name  string
	files *smbGuest

	mu        sync.Mutex // guards documents while the clerk works
	documents []*document

	err             error
	failedAt, cutAt time.Time
	hasLostChanges  bool // that were not promised
}

// document is a file in a folder of its own.
type document struct {
	folder string
	writes map[fileChange]writtenRange
	// acknowledged has the zero time for a change that was only sent.
	acknowledged map[fileChange]time.Time
}

type writtenRange struct {
	at   int
	data []byte
}

func documentTime() time.Time { return time.Date(2020, 2, 20, 20, 20, 20, 0, time.UTC) }

func newClerk(ctx context.Context, s *volumeShare, name string) *clerk {
	k := &clerk{share: s, name: name}
	s.waitUntil(time.Minute, "a connection to "+s.location, func(context.Context) (_ bool, err error) {
		k.files, err = connectAsGuest(ctx, s.location)
		return err == nil, err
	})
	return k
}

// workForever returns at the first error. It syncs two of three documents, and deletes every other.
func (k *clerk) workForever() {
	for n := 0; k.err == nil; n++ {
		changes := []fileChange{newFolder, creation, firstWrite, appending, overwriting}
		changes = append(changes, [][]fileChange{nil, {flushing}, {writingThrough}}[n%3]...)
		changes = append(changes, closing, backdating, renaming, deletion)
		k.work(changes[:len(changes)-1+n%2], func() {})
	}
}

// workUntil sends nothing after the given change. It sends that when all clerks are ready, so that
// no periodic sync has time to save it.
func (k *clerk) workUntil(last fileChange, all *sync.WaitGroup) {
	ready := sync.OnceFunc(all.Done)
	defer ready()
	changes := []fileChange{newFolder, creation, firstWrite, appending, overwriting, closing, backdating, renaming, deletion}
	if last == flushing || last == writingThrough {
		changes[slices.Index(changes, closing)] = last
	}
	k.work(changes[:slices.Index(changes, last)+1], func() { ready(); all.Wait() })
}

func (k *clerk) work(changes []fileChange, beforeLast func()) {
	n := len(k.documents)
	random := rand.NewChaCha8([32]byte([]byte(fmt.Sprintf("%16s%16d", k.name, n))))
	fill := func(at, size int) writtenRange {
		e := writtenRange{at, make([]byte, size)}
		_, _ = random.Read(e.data) // It never fails.
		return e
	}
	appended := 5000
	if n%64 == 0 {
		appended = 1 << 20
	}
	d := &document{folder: fmt.Sprint(k.name, "-", n), acknowledged: map[fileChange]time.Time{}, writes: map[fileChange]writtenRange{
		firstWrite: fill(0, 20<<10), appending: fill(20<<10, appended), overwriting: fill(0, 4<<10), writingThrough: fill(20<<10+appended, 9000),
	}}
	k.update(func() { k.documents = append(k.documents, d) })
	var file *smb2.File
	for i, c := range changes {
		if i == len(changes)-1 {
			beforeLast()
		}
		k.update(func() { d.acknowledged[c] = time.Time{} })
		switch c {
		case newFolder:
			k.err = k.files.Mkdir(d.folder, 0o755)
		case creation:
			file, k.err = k.files.Create(d.folder + "/draft")
		case firstWrite, appending, overwriting, writingThrough:
			k.files.connection.writesThrough.Store(c == writingThrough)
			_, k.err = file.WriteAt(d.writes[c].data, int64(d.writes[c].at))
		case flushing:
			k.err = file.Sync()
		case closing:
			k.err = file.Close()
		case backdating:
			k.err = k.files.Chtimes(d.folder+"/draft", documentTime(), documentTime())
		case renaming:
			k.err = k.files.Rename(d.folder+"/draft", d.folder+"/final")
		case deletion:
			k.err = k.files.Remove(d.folder + "/final")
		}
		if k.err != nil {
			k.failedAt = time.Now()
			return
		}
		k.update(func() { d.acknowledged[c] = time.Now() })
	}
	k.files.kept = file // The garbage collector would close it.
}

func (k *clerk) update(do func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	do()
}

// hasFinishedBefore reports whether the clerk had finished a document of each kind by then.
func (k *clerk) hasFinishedBefore(then time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	const kinds = 6
	return len(k.documents) > kinds && k.documents[kinds-1].acknowledged[deletion].Before(then)
}

func (k *clerk) isPromised(d *document, c fileChange) bool {
	at := d.acknowledged[c]
	return !strings.HasSuffix(k.share.state.name, flushSuffix) || c == writingThrough || at.Before(d.acknowledged[flushing]) || k.cutAt.Sub(at) > deferredLimit
}

func (k *clerk) findBrokenPromises(ctx context.Context) (broken []string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	files, err := connectAsGuest(ctx, k.share.location)
	if err != nil {
		return nil, err
	}
	for _, d := range k.documents {
		lost, err := d.findLostChanges(files.Share)
		if err != nil {
			return nil, err
		}
		for _, c := range lost {
			if k.isPromised(d, c) {
				broken = append(broken, fmt.Sprintf("%s: %s, %v before the cut", d.folder, c, k.cutAt.Sub(d.acknowledged[c]).Round(time.Millisecond)))
			} else {
				k.hasLostChanges = true
			}
		}
	}
	return broken, nil
}

// findLostChanges returns the acknowledged changes that the share does not show. A change that was
// only sent may be present, missing or incomplete.
func (d *document) findLostChanges(files *smb2.Share) (lost []fileChange, err error) {
	entries, err := files.ReadDir(d.folder)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	isPresent := map[fileChange]bool{newFolder: err == nil, flushing: true, closing: true, deletion: len(entries) == 0}
	_, mayBeDeleted := d.acknowledged[deletion]
	_, mayBeOverwritten := d.acknowledged[overwriting]
	if len(entries) == 1 {
		content, err := files.ReadFile(d.folder + "/" + entries[0].Name())
		if err != nil {
			return nil, err
		}
		isPresent[creation], isPresent[renaming], isPresent[backdating] = true, entries[0].Name() == "final", entries[0].ModTime().Equal(documentTime())
		for c, e := range d.writes {
			if skipped := len(d.writes[overwriting].data); c == firstWrite && mayBeOverwritten {
				e = writtenRange{skipped, e.data[skipped:]}
			}
			isPresent[c] = bytes.HasPrefix(content[min(e.at, len(content)):], e.data)
		}
	}
	for _, c := range slices.Sorted(maps.Keys(d.acknowledged)) {
		isObsolete := mayBeDeleted && len(entries) == 0 && c != newFolder
		if !d.acknowledged[c].IsZero() && !isPresent[c] && !isObsolete {
			lost = append(lost, c)
		}
	}
	return lost, nil
}

// smbGuest is a connection to a share.
type smbGuest struct {
	*smb2.Share
	connection *writeThroughConn
	kept       *smb2.File
}

// connectAsGuest returns a connection that ends with ctx.
func connectAsGuest(ctx context.Context, location string) (*smbGuest, error) {
	u, err := url.Parse(location)
	if err != nil {
		return nil, err
	}
	address := net.JoinHostPort(u.Hostname(), "445")
	plain, err := (&net.Dialer{Timeout: attemptTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = plain.Close() }) // The server may be gone.
	connection := &writeThroughConn{Conn: plain}
	session, err := (&smb2.Dialer{Initiator: &smb2.NTLMInitiator{User: "Guest"}}).DialConn(ctx, connection, address)
	if err != nil {
		return nil, err
	}
	share, err := session.WithContext(ctx).Mount(strings.TrimPrefix(u.Path, "/"))
	if err != nil {
		return nil, err
	}
	return &smbGuest{Share: share.WithContext(ctx), connection: connection}, nil
}

// writeThroughConn adds SMB2_WRITEFLAG_WRITE_THROUGH, for which neither the library nor smbclient
// has an option. The requests of a guest have no signature that this would break.
type writeThroughConn struct {
	net.Conn
	writesThrough atomic.Bool
}

func (c *writeThroughConn) Write(request []byte) (int, error) {
	const commandAt, writeCommand, flagsAt = 12, 9, 64 + 44
	if c.writesThrough.Load() && len(request) > flagsAt && request[commandAt] == writeCommand {
		request = bytes.Clone(request)
		request[flagsAt] |= 1
	}
	return c.Conn.Write(request)
}
