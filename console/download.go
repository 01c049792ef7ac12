package console

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// downloadWriteTimeout is the deadline for writing one part of a file to the browser.
const downloadWriteTimeout = time.Minute

// handleDownload streams a file from a snapshot as the logged-in user. Errors are plain text,
// because the browser displays them in place of the page.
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
	query := r.URL.Query()
	stream, err := pb.NewSnapshotServiceClient(api).ReadSnapshotFile(ctx, &pb.ReadSnapshotFileRequest{
		Share: query.Get("share"), Snapshot: query.Get("snapshot"), Path: []byte(query.Get("path")),
	})
	var part *pb.ReadSnapshotFileResponse
	if err == nil {
		part, err = stream.Recv()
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
			part, err = stream.Recv()
		}
	}
	if !errors.Is(err, io.EOF) {
		// The status is already sent. A connection that closes before Content-Length is reached
		// makes the browser discard the file. The API has logged the cause.
		panic(http.ErrAbortHandler)
	}
}

// setDownloadHeaders makes the browser save the file and never render it, because it has the
// console's origin.
func setDownloadHeaders(header http.Header, file *pb.SnapshotFile) {
	name := strings.ToValidUTF8(string(file.GetName()), "_")
	header.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	header.Set("Content-Type", "application/octet-stream")
	header.Set("Content-Length", strconv.FormatInt(file.GetSize(), 10))
	header.Set("Content-Security-Policy", "sandbox; "+contentSecurityPolicy)
	header.Del("Cross-Origin-Opener-Policy") // Browsers may reject a sandboxed response that has it.
}
