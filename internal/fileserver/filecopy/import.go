package filecopy

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// importTag has four digests: of the source's size and time, of the rights that the import wanted,
	// of the size, time and rights that the share then had, and of the source's location. No client
	// can set it.
	importTag   = "trusted.cairn.import"
	digestBytes = 8
	// sourceAttribute of the first entry has the location of the imported directory.
	sourceAttribute = "cairn.source"
	// maxBatchEntries bounds the directories that wait for data, each of which is open.
	maxBatchEntries = 256
)

func isComparedAttribute(name string) bool { return isCopiedAttribute(name) || name == importTag }

// importer is the policy of an import.
type importer struct {
	*writer
	source, target   string
	hasReportedForks bool

	receive func() (*pb.ImportFilesRequest, error)
	parts   []*pb.FilePart // received, and not yet read
}

// Import executes the requests that follow the one with the target.
func Import(ctx context.Context, share Share, target *pb.ImportTarget, project Project,
	receive func() (*pb.ImportFilesRequest, error), send func(*pb.ImportFilesResponse) error,
) error {
	to, err := SplitPath(string(target.GetPath()))
	if err != nil {
		return err
	}
	w, err := newWriter(ctx, share, project, target.GetReplace())
	if err != nil {
		return err
	}
	im := &importer{writer: w, target: path.Join(to...), receive: receive}
	w.policy, w.mapper.target = im, target
	if err = w.enter(to[:max(len(to)-1, 0)]); err == nil {
		err = im.run(send)
	}
	if err := w.close(err); err != nil {
		return err
	}
	return send(&pb.ImportFilesResponse{Report: w.report()})
}

func (im *importer) run(send func(*pb.ImportFilesResponse) error) error {
	for isFirst := true; ; {
		request, err := im.next()
		switch entries := request.GetEntries(); {
		case err != nil:
			return err
		case len(request.GetParts())+len(im.parts) > 0 || len(entries) > maxBatchEntries:
			return fmt.Errorf("request: has data that was not requested, or more than %d entries: %w", maxBatchEntries, cairn.ErrInvalid)
		case len(entries) > 0:
			if err := im.copyBatch(entries, isFirst, send); err != nil {
				return err
			}
			isFirst = false
		case request.GetDone():
			return nil
		}
	}
}

func (im *importer) next() (*pb.ImportFilesRequest, error) {
	request, err := im.receive()
	if err == io.EOF {
		err = fmt.Errorf("import: ended before it was complete: %w", cairn.ErrInvalid)
	}
	if err != nil {
		im.abort(err)
	}
	return request, context.Cause(im.ctx)
}

func (im *importer) copyBatch(entries []*pb.FileEntry, isFirst bool, send func(*pb.ImportFilesResponse) error) error {
	var waiting []*pendingFile
	defer func() {
		for _, p := range waiting {
			im.discard(p)
		}
	}()
	response := &pb.ImportFilesResponse{}
	for i, e := range entries {
		name := string(e.GetPath())
		names, err := SplitPath(name)
		if isTop := isFirst && i == 0; err != nil || strings.Join(names, "/") != name || len(name) > maxPathBytes || isTop != (name == "") || isTop && !isDir(e) {
			return fmt.Errorf("path %s: want the directory first, and then plain paths below it: %w", tree.Short(name), cairn.ErrInvalid)
		}
		if name == "" {
			im.source = string(e.GetAttributes()[sourceAttribute])
		}
		p, err := im.add(path.Join(im.target, name), e)
		if err != nil {
			return err
		}
		if p != nil {
			waiting, response.Needed = append(waiting, p), append(response.Needed, int32(i))
		}
	}
	response.Report = im.report()
	if err := send(response); err != nil {
		return err
	}
	for len(waiting) > 0 && im.ctx.Err() == nil {
		data := &partReader{importer: im}
		im.fill(waiting[0], data)
		waiting = waiting[1:]
		_, _ = io.Copy(io.Discard, data) // This skips the rest of a file that has failed.
	}
	return context.Cause(im.ctx)
}

// partReader reads the data of one file from the requests.
type partReader struct {
	*importer
	data []byte
	err  error
}

func (r *partReader) Read(p []byte) (int, error) {
	for len(r.data) == 0 && r.err == nil {
		if len(r.parts) == 0 {
			request, err := r.next()
			if r.parts, r.err = request.GetParts(), err; len(request.GetEntries()) > 0 || request.GetDone() {
				r.err = fmt.Errorf("request: lacks the data of a requested file: %w", cairn.ErrInvalid)
				r.abort(r.err)
			}
			continue
		}
		part := r.parts[0]
		if r.parts, r.data = r.parts[1:], part.GetData(); part.GetAbandoned() {
			r.data, r.err = nil, errAbandoned
		} else if part.GetLast() {
			r.err = io.EOF
		}
	}
	if len(r.data) == 0 {
		return 0, r.err
	}
	n := copy(p, r.data)
	r.data = r.data[n:]
	return n, nil
}

func (im *importer) translate(at string, e *pb.FileEntry, parent *scope) (*pb.FileEntry, *scope, error) {
	want := im.sanitize(at, e)
	want.Path = []byte(path.Join(im.source, string(e.GetPath())))
	list, hasList := want.Attributes[samba.ListAttribute]
	if e.GetHasUnknownList() || hasList && !im.IsSMB && !isOpenList(list) {
		im.warn(at, "its access list cannot be converted, so only its owner has access")
		want.Mode &^= 0o077
		maps.DeleteFunc(want.Attributes, func(name string, _ []byte) bool { return !strings.HasPrefix(name, "user.") })
	}
	if !im.IsSMB {
		delete(want.Attributes, samba.ListAttribute)
		return want, nil, nil
	}
	isMangled, err := checkSMBName(path.Base("/" + at))
	switch first, _, _ := strings.Cut(at, "/"); {
	case err != nil:
		return nil, nil, err
	case isLink(e):
		return nil, nil, errors.New("is a symbolic link, which SMB shares do not have")
	case strings.EqualFold(first, samba.RecycleBinName):
		return nil, nil, errors.New("its name is reserved for the recycle bin")
	case strings.HasPrefix(path.Base(at), "@GMT-"):
		im.warn(at, "clients may be unable to open it, because such a name stands for a previous version; rename it in the source")
	case isMangled:
		im.warn(at, "Windows does not allow its name, so clients see a generated one")
	}
	if isFile(e) && strings.HasPrefix(path.Base(at), samba.ForkFilePrefix) && !im.hasForkFiles && !im.hasReportedForks {
		im.hasReportedForks = true
		im.warn(at, "files with such names can hold resource forks, which Macs see only after you give the share the option smb:large_forks=true")
	}
	below, err := im.mapper.convert(at, want, parent)
	return want, below, err
}

func (im *importer) compare(at string, want, have *pb.FileEntry) (action, error) {
	tag := have.GetAttributes()[importTag]
	isImported, hasTag := len(tag) > 0, isTagOf(tag, want.GetPath())
	if !hasTag {
		tag = make([]byte, 4*digestBytes)
	}
	isSameData := bytes.Equal(tag[:digestBytes], digestData(want))
	isSame := isSameData && bytes.Equal(tag[digestBytes:2*digestBytes], digestRights(want))
	isUntouched := bytes.Equal(tag[2*digestBytes:3*digestBytes], digestState(have))
	switch {
	case isUntouched && isSame:
		return keepSame, nil
	case isUntouched && isSameData:
		return updateRights, nil
	case isDir(want) && !im.IsSMB:
		return keepForeign, im.checkStillClosed(want, have)
	case isDir(want) && hasSameList(want, have):
		return keepSame, nil
	case isDir(want):
		if !isSame {
			im.warn(at, "keeps the rights that it has in the share")
		}
		return keepForeign, nil
	case isUntouched || im.shouldReplace:
		return replaceData, nil
	case isSame: // Only the share has changes.
		return keepSame, nil
	case isSameData && im.IsSMB && (im.top().gate != nil || im.top().want == nil && im.top().path != ""):
		return keepSame, nil // The wanted rights also depend on the folders of the share.
	case hasTag:
		return 0, conflictError("it has changed both in the source and in the share")
	case isImported:
		return 0, conflictError("the share has a file of that name that was imported from another place")
	}
	return 0, conflictError("the share has a file of that name that no import has written")
}

func isTagOf(tag, source []byte) bool {
	return len(tag) == 4*digestBytes && bytes.HasSuffix(tag, digest(source))
}

func (im *importer) hasOtherEntries(dir *tree.Dir, want *pb.FileEntry) bool {
	names, err := dir.Names()
	return err != nil || slices.ContainsFunc(names, func(name string) bool {
		tag := make([]byte, 4*digestBytes)
		_, err := unix.Lgetxattr(procPath(dir.FD())+"/"+name, importTag, tag)
		return err != nil || !isTagOf(tag, []byte(path.Join(string(want.GetPath()), name)))
	})
}

// finish records the state that the file system reports, which can round times and merge ACLs.
func (im *importer) finish(fd int, want *pb.FileEntry) error {
	have, err := describeOpen(fd, isComparedAttribute)
	if err != nil {
		return err
	}
	if old := have.GetAttributes()[importTag]; old != nil { // A client can have written to it just now.
		have.Size, have.Modified, have.ModifiedNanos = want.GetSize(), want.GetModified(), want.GetModifiedNanos()
	}
	return unix.Fsetxattr(fd, importTag, slices.Concat(digestData(want), digestRights(want), digestState(have), digest(want.GetPath())), 0)
}

func digest(values ...any) []byte {
	sum := sha256.Sum256(fmt.Appendln(nil, values...))
	return sum[:digestBytes]
}

func digestData(e *pb.FileEntry) []byte {
	if isDir(e) {
		return digest()
	}
	return digest(e.GetSize(), e.GetModified(), e.GetModifiedNanos())
}

func digestRights(e *pb.FileEntry) []byte {
	attributes := maps.Clone(e.GetAttributes())
	delete(attributes, importTag)
	return digest(e.GetMode(), e.GetUid(), e.GetGid(), fmt.Sprintf("%x", attributes))
}

func digestState(have *pb.FileEntry) []byte { return digest(digestData(have), digestRights(have)) }
