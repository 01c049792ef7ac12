package filecopy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// requestBytes is the size at which a request is sent. With one more entry, it stays within the
	// API's limits for the size and for the number of values.
	requestBytes       = 1 << 20
	maxEntryAttributes = 1000
	maxBatchAttributes = 2000
	keepAliveInterval  = 2 * time.Second
)

// ImportStream is the client's side of an import.
type ImportStream interface {
	Send(*pb.ImportFilesRequest) error
	Recv() (*pb.ImportFilesResponse, error)
}

// Sender imports a directory of this machine.
type Sender struct {
	Root   *tree.Dir
	Target *pb.ImportTarget
	// Exclude has patterns of names, as for path.Match.
	Exclude []string
	// Report receives the totals, which include the failures of the source, and each problem once.
	Report func(*pb.CopyReport)

	stream            ImportStream
	sending           sync.Mutex
	batch             []*pb.FileEntry
	parts             []*pb.FilePart
	size, attributes  int // of the unsent batch or parts
	totals            *pb.CopyReport
	failed, sentBytes int64
	hasHardLinks      bool
}

// Run returns nil if the node has made all copied files durable. The caller must then cancel the stream.
func (s *Sender) Run(ctx context.Context, stream ImportStream) error {
	s.stream = stream
	if err := s.send(&pb.ImportFilesRequest{Target: s.Target}); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go s.keepAlive(ctx)
	if err := walk(ctx, s.Root, ".", s.visit); err != nil {
		return err
	}
	if err := s.sendBatch(); err != nil {
		return err
	}
	if _, err := s.exchange(&pb.ImportFilesRequest{Done: true}); err != nil {
		return err
	}
	if _, err := stream.Recv(); err != io.EOF {
		return err
	}
	return nil
}

func (s *Sender) keepAlive(ctx context.Context) {
	tick := time.NewTicker(keepAliveInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			s.sending.Lock()
			_ = s.stream.Send(&pb.ImportFilesRequest{}) // The next request gets the error too.
			s.sending.Unlock()
		}
	}
}

func (s *Sender) send(request *pb.ImportFilesRequest) error {
	s.sending.Lock()
	err := s.stream.Send(request)
	s.sending.Unlock()
	if errors.Is(err, io.EOF) { // The call has ended, and Recv returns why.
		if _, cause := s.stream.Recv(); cause != nil {
			return cause
		}
	}
	return err
}

func (s *Sender) exchange(request *pb.ImportFilesRequest) (needed []int32, _ error) {
	if err := s.send(request); err != nil {
		return nil, err
	}
	response, err := s.stream.Recv()
	if err != nil {
		return nil, err
	}
	s.totals = response.GetReport()
	s.report(s.totals.GetProblems()...)
	return response.GetNeeded(), nil
}

func (s *Sender) report(problems ...*pb.CopyProblem) {
	s.Report(&pb.CopyReport{
		Copied: s.totals.GetCopied(), Unchanged: s.totals.GetUnchanged(), Conflicts: s.totals.GetConflicts(),
		Failed: s.totals.GetFailed() + s.failed, Bytes: s.sentBytes, Problems: problems,
	})
}

func (s *Sender) reportProblem(at, message string, isFailure bool) {
	if isFailure {
		s.failed++
	}
	s.report(&pb.CopyProblem{Path: []byte(path.Join(".", string(s.Target.GetPath()), at)), Message: message, Failed: isFailure})
}

func (s *Sender) visit(dir *tree.Dir, name, at string) (into bool, _ error) {
	if at != "" && slices.ContainsFunc(s.Exclude, func(pattern string) bool { ok, _ := path.Match(pattern, name); return ok }) {
		return false, nil
	}
	e, err := describeName(dir, name, func(fd int, e *pb.FileEntry) error {
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil && isFile(e) && st.Nlink > 1 && !s.hasHardLinks {
			s.hasHardLinks = true
			s.reportProblem(at, "hard links become separate files, here and elsewhere", false)
		}
		if isDir(e) { // The walk would end at a directory that it can list but not enter.
			if _, err := unix.Readlinkat(fd, ".", make([]byte, 1)); errors.Is(err, unix.EACCES) {
				return err
			}
		}
		return addRemoteList(fd, e)
	})
	if err == nil && at == "" {
		err = addLocation(s.Root, e)
	}
	if err == nil {
		e.Path = []byte(at)
		err = checkLimits(e)
	}
	if err != nil {
		s.reportProblem(at, "cannot be read: "+describeError(err), true)
		return false, nil
	}
	s.batch, s.size, s.attributes = append(s.batch, e), s.size+proto.Size(e), s.attributes+len(e.GetAttributes())
	if len(s.batch) == maxBatchEntries || s.size >= requestBytes || s.attributes >= maxBatchAttributes {
		err = s.sendBatch()
	}
	return isDir(e), err
}

// addLocation tells the imported directory from others. Its path is not enough, because users mount
// one old share after another in the same place.
func addLocation(root *tree.Dir, e *pb.FileEntry) error {
	var st unix.Stat_t
	var fs unix.Statfs_t
	host, hostErr := os.Hostname()
	at, pathErr := os.Readlink(procPath(root.FD()))
	mounts, mountsErr := os.ReadFile("/proc/self/mountinfo")
	if err := errors.Join(hostErr, pathErr, mountsErr, unix.Fstat(root.FD(), &st), unix.Fstatfs(root.FD(), &fs)); err != nil {
		return err
	}
	volume, device := fmt.Sprint(fs.Fsid.Val), fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
	for line := range strings.Lines(string(mounts)) {
		before, after, _ := strings.Cut(line, " - ")
		mount, source := strings.Fields(before), strings.Fields(after)
		if len(mount) > 4 && len(source) > 1 && mount[2] == device && strings.HasPrefix(at, strings.ReplaceAll(mount[4], `\040`, " ")) &&
			(strings.HasPrefix(source[1], "//") || strings.Contains(source[1], ":")) {
			volume = source[1] // A remote file system may have no ID.
		}
	}
	if e.Attributes == nil {
		e.Attributes = make(map[string][]byte)
	}
	e.Attributes[sourceAttribute] = []byte(path.Join(host, volume, at))
	return nil
}

func checkLimits(e *pb.FileEntry) error {
	for name := range e.GetAttributes() {
		if !utf8.ValidString(name) {
			return errors.New("the name of an extended attribute is not UTF-8")
		}
	}
	if len(e.GetPath()) > maxPathBytes || len(e.GetAttributes()) > maxEntryAttributes || proto.Size(e) > 2*requestBytes {
		return fmt.Errorf("its path exceeds %d bytes, or it has more than %d extended attributes or 2 MiB of them", maxPathBytes, maxEntryAttributes)
	}
	return nil
}

func (s *Sender) sendBatch() error {
	batch := s.batch
	if s.batch, s.size, s.attributes = nil, 0, 0; len(batch) == 0 {
		return nil
	}
	needed, err := s.exchange(&pb.ImportFilesRequest{Entries: batch})
	if err != nil {
		return err
	}
	for _, i := range needed {
		if i < 0 || int(i) >= len(batch) {
			return fmt.Errorf("response: requests entry %d of %d", i, len(batch))
		}
		if err := s.sendFile(batch[i]); err != nil {
			return err
		}
	}
	return s.sendParts()
}

func (s *Sender) sendFile(e *pb.FileEntry) (sendErr error) {
	err := withParent(s.Root, string(e.GetPath()), func(dir *tree.Dir, name string) error {
		data := &fileReader{dir: dir, name: name, entry: e, check: func() error { return nil }}
		defer data.close()
		for left := e.GetSize(); sendErr == nil; {
			buffer := make([]byte, min(left+1, requestBytes))
			n, err := readPiece(data, buffer)
			if left -= int64(n); left < 0 {
				return errChanged
			}
			if err != nil && err != io.EOF {
				return err
			}
			s.parts, s.size, s.sentBytes = append(s.parts, &pb.FilePart{Data: buffer[:n], Last: err == io.EOF}), s.size+n, s.sentBytes+int64(n)
			if s.size >= requestBytes {
				sendErr = s.sendParts()
			}
			if err == io.EOF {
				break
			}
		}
		return nil
	})
	if err != nil {
		s.parts = append(s.parts, &pb.FilePart{Abandoned: true})
		s.reportProblem(string(e.GetPath()), "cannot be read: "+describeError(err), true)
	}
	return sendErr
}

func (s *Sender) sendParts() error {
	parts := s.parts
	if s.parts, s.size = nil, 0; len(parts) == 0 {
		return nil
	}
	s.report()
	return s.send(&pb.ImportFilesRequest{Parts: parts})
}

// addRemoteList reads the access list of a file on an SMB or NFS mount, whose mode does not show it.
func addRemoteList(fd int, e *pb.FileEntry) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err != nil {
		return err
	}
	read := func(name string) ([]byte, error) {
		value := make([]byte, 64<<10)
		n, err := unix.Fgetxattr(fd, name, value)
		return value[:max(n, 0)], err
	}
	switch uint32(fs.Type) {
	case unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC:
		value, err := read("system.cifs_acl")
		if err != nil {
			return fmt.Errorf("access list: %w", err)
		}
		if e.Attributes == nil {
			e.Attributes = make(map[string][]byte)
		}
		// The owner and the mode are only options of the mount.
		e.Attributes[samba.ListAttribute], e.Uid, e.Gid = samba.WrapDescriptor(value), 0, 0
		if e.Mode = e.Mode&unix.S_IFMT | 0o644; isDir(e) {
			e.Mode |= 0o111
		}
	case unix.NFS_SUPER_MAGIC:
		value, err := read("system.nfs4_acl")
		if err != nil && !errors.Is(err, unix.ENOTSUP) && !errors.Is(err, unix.ENODATA) {
			return fmt.Errorf("access list: %w", err)
		}
		e.HasUnknownList = err == nil && !isModeOnly(value)
	}
	return nil
}

// isModeOnly reports whether an NFSv4 ACL (RFC 7530, 6.2.1) names only those whom the mode describes.
func isModeOnly(acl []byte) bool {
	const countSize, nameAt = 4, 16
	for rest := acl[min(countSize, len(acl)):]; len(rest) > 0; {
		if len(rest) < nameAt {
			return false
		}
		size := int(binary.BigEndian.Uint32(rest[nameAt-4:]))
		end := nameAt + (size+3)&^3
		if end > len(rest) || !slices.Contains([]string{"OWNER@", "GROUP@", "EVERYONE@"}, string(rest[nameAt:nameAt+size])) {
			return false
		}
		rest = rest[end:]
	}
	return true
}
