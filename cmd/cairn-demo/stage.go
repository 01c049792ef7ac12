package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
)

// stage holds the demonstration's cluster and the writer for its output.
type stage struct {
	out     io.Writer
	cluster *local.Cluster
}

func (s stage) printf(format string, args ...any) { fmt.Fprintf(s.out, format+"\n", args...) }

// runCLI prints and runs a cairn command. If response is not nil, it decodes the JSON output into
// response.
func (s stage) runCLI(ctx context.Context, response proto.Message, args ...string) error {
	s.printf("      $ cairn %s", strings.Join(args, " "))
	out, err := s.cluster.Run(ctx, append(args, "-o", "json")...)
	if err != nil || response == nil {
		return err
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(out, response); err != nil {
		return fmt.Errorf("cairn %s: answer: %w", strings.Join(args, " "), err)
	}
	return nil
}

// dialWebDAV creates a WebDAV client for a share or snapshot.
func (s stage) dialWebDAV(url, password string, connections int) (*dav.Client, error) {
	ca, err := s.cluster.CA()
	if err != nil {
		return nil, err
	}
	return dav.New(dav.Config{URL: url, CA: ca, User: userName, Password: password, Connections: connections})
}
