package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// downloadWriteTimeout is the deadline for writing one part of a file to the browser.
const downloadWriteTimeout = time.Minute

// handleDownload streams a file from a snapshot or backup as the logged-in user. Errors are plain
// text, because the browser displays them in place of the page.
func (c *Console) handleDownload(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	s, _, err := c.authenticate(w, r)
	if errors.Is(err, cairn.ErrUnauthenticated) {
		err = fmt.Errorf("download: log in to the console, and follow its link to the file: %w", err)
	}
	if err != nil {
		http.Error(w, err.Error(), httpStatusForError(err))
		return
	}
	ctx, api := c.apiConnForUser(r, s.Person)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.closing, cancel)()
	receive, err := openDownload(ctx, api, r.URL.Query())
	var part filePart
	if err == nil {
		part, err = receive()
	}
	if err != nil {
		st := status.Convert(err)
		http.Error(w, st.Message(), runtime.HTTPStatusFromCode(st.Code()))
		return
	}
	setDownloadHeaders(w.Header(), part.GetFile())
	if r.Method == http.MethodHead {
		return
	}
	control := http.NewResponseController(w)
	for err == nil {
		_ = control.SetWriteDeadline(time.Now().Add(downloadWriteTimeout)) // If it fails, so does Write.
		if _, err = w.Write(part.GetData()); err == nil {
			part, err = receive()
		}
	}
	if !errors.Is(err, io.EOF) {
		// The status is already sent. A connection that closes before the end of the body
		// makes the browser discard the file. The API has logged the cause.
		panic(http.ErrAbortHandler)
	}
}

// filePart is one message of a download.
type filePart interface {
	GetFile() *pb.SnapshotFile
	GetData() []byte
}

func openDownload(ctx context.Context, api grpc.ClientConnInterface, query url.Values) (receive func() (filePart, error), _ error) {
	path := []byte(query.Get("path"))
	if query.Has("backup") {
		stream, err := pb.NewBackupServiceClient(api).ReadBackupFile(ctx, &pb.ReadBackupFileRequest{Repository: query.Get("repository"), Id: query.Get("backup"), Path: path})
		return func() (filePart, error) { return stream.Recv() }, err
	}
	stream, err := pb.NewSnapshotServiceClient(api).ReadSnapshotFile(ctx, &pb.ReadSnapshotFileRequest{Share: query.Get("share"), Snapshot: query.Get("snapshot"), Path: path})
	return func() (filePart, error) { return stream.Recv() }, err
}

// setDownloadHeaders makes the browser save the file and never render it, because it has the
// console's origin.
func setDownloadHeaders(header http.Header, file *pb.SnapshotFile) {
	name := strings.ToValidUTF8(string(file.GetName()), "_")
	if file.GetType() == "directory" {
		name += ".tar.gz"
	} else {
		header.Set("Content-Length", strconv.FormatInt(file.GetSize(), 10))
	}
	header.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	header.Set("Content-Type", "application/octet-stream")
	header.Set("Content-Security-Policy", "sandbox; "+contentSecurityPolicy)
	header.Del("Cross-Origin-Opener-Policy") // Browsers may reject a sandboxed response that has it.
}
