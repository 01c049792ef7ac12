package support

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestBundleReportsFailedParts checks that failed, hanging and partial parts are listed in the
// bundle, and do not delay it beyond the timeout.
func TestBundleReportsFailedParts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := make(chan struct{})
		defer close(hang)
		began := time.Now()
		archive, problems, err := Bundle(t.Context(), began, 30*time.Second, []Part{
			{"good", "what is good", func(context.Context) ([]byte, error) { return []byte("content"), nil }},
			{"refused", "what is refused", func(context.Context) ([]byte, error) { return nil, errors.New("a reason") }},
			{"half", "what is half there", func(ctx context.Context) ([]byte, error) { <-ctx.Done(); return []byte("half"), ctx.Err() }},
			{"hangs", "what hangs", func(context.Context) ([]byte, error) { <-hang; return nil, nil }},
		})
		if took := time.Since(began); err != nil || len(problems) != 3 || took > 31*time.Second {
			t.Fatalf("%v, %v after %s", problems, err, took)
		}
		files := extractBundle(t, archive)
		if len(files) != 3 || files["good"] != "content" || files["half"] != "half" {
			t.Errorf("files: %q", files)
		}
		for _, want := range []string{"- refused is missing: a reason", "- half: context deadline", "- hangs is missing: no answer within 30s"} {
			if !strings.Contains(files["README.txt"], want) {
				t.Errorf("README.txt does not say %q:\n%s", want, files["README.txt"])
			}
		}
	})
}

func extractBundle(t *testing.T, archive []byte) map[string]string {
	t.Helper()
	plain, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for all := tar.NewReader(plain); ; {
		header, err := all.Next()
		if err == io.EOF {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(all)
		if err != nil {
			t.Fatal(err)
		}
		files[strings.TrimPrefix(header.Name, "cairn-support/")] = string(content)
	}
}

// TestRedactedJSONOmitsDisallowedFields checks that disallowed and unknown fields are removed at
// every depth.
func TestRedactedJSONOmitsDisallowedFields(t *testing.T) {
	share := &pb.Share{
		Name: "docs", Description: "hunter2", Metadata: map[string]string{"hunter2": "hunter2"}, Fault: &pb.Fault{Code: "full"},
		Replicas: []*pb.Replica{{Node: "n1", Locations: []*pb.ExportLocation{{Url: "hunter2"}}}},
	}
	share.ProtoReflect().SetUnknown(protoreflect.RawFields("\xfa\x3f\x07hunter2")) // unknown field number 1023
	got, err := RedactedJSONLines([]*pb.Share{share, {Name: "db"}})
	if want := `{"name":"docs","fault":{"code":"full"},"replicas":[{"node":"n1"}]}` + "\n" + `{"name":"db"}` + "\n"; err != nil || string(got) != want {
		t.Errorf("%v\ngot  %s\nwant %s", err, got, want)
	}
	if share.GetDescription() == "" {
		t.Error("the caller's message was changed")
	}
	for name, listed := range allowedFields {
		found, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, field := range strings.Fields(listed) {
			if found.(protoreflect.MessageDescriptor).Fields().ByName(protoreflect.Name(field)) == nil {
				t.Errorf("%s has no field %s", name, field)
			}
		}
	}
}

func TestBundleOmitsWhereBackupsGo(t *testing.T) {
	for _, cause := range []string{
		"repository offsite: does not exist at /media/hunter2 on node n1",
		"repository off-site.2: restic on node n1: Head \"https://hunter2.example/bucket\":\nhunter2",
		"repository/offsite is damaged: open /media/hunter2/data",
	} {
		message := "share/docs: " + cause
		lines, err := RedactedJSONLines([]proto.Message{
			&pb.Event{Message: message}, &pb.Share{Task: &pb.Task{Fault: &pb.Fault{Message: message}}}, &pb.Pool{Notes: []string{message}},
		})
		logged, _ := redactRecord(fmt.Sprintf(`time=now level=WARN msg="actor failed" error=%q`, message))
		if got := string(lines) + logged; err != nil || strings.Contains(got, "hunter2") || strings.Count(got, "share/docs: repository") != 4 {
			t.Errorf("%s: got %s, %v", cause, got, err)
		}
	}
}

// TestLogRedaction checks that text and JSON logs yield only the allowed attributes, and that other
// lines are omitted.
func TestLogRedaction(t *testing.T) {
	at := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	fixed := &slog.HandlerOptions{ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			a.Value = slog.TimeValue(at)
		}
		return a
	}}
	want := `2026-03-01T12:00:00.000Z INFO "call failed" method="/x/CreateShare" took="1s"
2026-03-01T12:00:00.000Z WARN "actor failed; it tries again" actor="replica/1" error="dataset is \"busy\"\nnow"
lines left out, because they are not records of Cairn's log: 3
`
	for name, handler := range map[string]func(io.Writer) slog.Handler{
		"text": func(w io.Writer) slog.Handler { return slog.NewTextHandler(w, fixed) },
		"json": func(w io.Writer) slog.Handler { return slog.NewJSONHandler(w, fixed) },
	} {
		t.Run(name, func(t *testing.T) {
			var log bytes.Buffer
			log.WriteString("export AWS_SECRET_ACCESS_KEY=hunter2\n{\"password\": \"hunter2\"}\nmsg=\"hunter2\n")
			logger := slog.New(handler(&log))
			logger.Info("call failed", "method", "/x/CreateShare", "error", `name "hunter2": is taken`, "took", "1s", "password", "hunter2")
			logger.Warn("actor failed; it tries again", "actor", "replica/1", "error", errors.New("dataset is \"busy\"\nnow"))
			path := filepath.Join(t.TempDir(), "log")
			if err := os.WriteFile(path, log.Bytes(), 0o600); err != nil {
				t.Fatal(err)
			}
			got, err := ReadRedactedLog(path)
			if err != nil || strings.ReplaceAll(string(got), "00:00Z", "00:00.000Z") != want {
				t.Errorf("%v\ngot:\n%s\nwant:\n%s", err, got, want)
			}
		})
	}
}

// TestSafeErrorPrefixesAreLogged checks that the code still logs a message for every prefix in
// safeErrorPrefixes.
func TestSafeErrorPrefixesAreLogged(t *testing.T) {
	var code strings.Builder
	err := filepath.WalkDir("../../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "cairn/support/") {
			return err
		}
		text, err := os.ReadFile(path)
		code.Write(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, begin := range safeErrorPrefixes {
		if !strings.Contains(code.String(), `("`+begin) {
			t.Errorf("nothing logs a message that begins with %q", begin)
		}
	}
}
