package console

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// changeTime is how long a page waits for the answer to a change. It may ask again: each change has a token, and is made once.
	changeTime = 20 * time.Second
	// maxCall bounds what a page sends for one call.
	maxCall = 64 << 10
)

// changes are the calls that a page may make when its user asks for that, and what it looks up before.
var changes = []string{
	pb.AccessService_AllowAccess_FullMethodName,
	pb.AccessService_DenyAccess_FullMethodName,
	pb.ClusterService_ExplainPlacement_FullMethodName,
	pb.NodeService_DrainNode_FullMethodName,
	pb.ReplicaService_PromoteShare_FullMethodName,
	pb.ShareService_CreateShare_FullMethodName,
	pb.ShareService_CutOverShare_FullMethodName,
	pb.ShareService_MoveShare_FullMethodName,
	pb.ShareService_RevertShare_FullMethodName,
	pb.SnapshotService_CreateSnapshot_FullMethodName,
}

// asked is a call of the API as pages name it.
type asked struct {
	Call    string          `json:"call"` // such as ClusterService/Why
	Request json.RawMessage `json:"request"`
}

// read finds the method among those that are allowed, and reads the request.
func (a asked) read(allowed []string) (method string, request proto.Message, answer protoreflect.MessageType, err error) {
	method = "/cairn.v1." + a.Call
	if !slices.Contains(allowed, method) {
		return "", nil, nil, fmt.Errorf("call %.80q: pages cannot make it: %w", a.Call, cairn.ErrInvalid)
	}
	input, answer, err := typesOf(method)
	if err != nil {
		return "", nil, nil, err
	}
	request = input.New().Interface()
	if len(a.Request) > 0 {
		if err := protojson.Unmarshal(a.Request, request); err != nil {
			return "", nil, nil, fmt.Errorf("call %s: %v: %w", a.Call, err, cairn.ErrInvalid)
		}
	}
	return method, request, answer, nil
}

// call makes one call for who is logged in. What the API answers, also if it refuses, is an answer of this request.
func (c *Console) call(w http.ResponseWriter, r *http.Request) {
	s, _, err := c.sessionOf(w, r)
	if err != nil {
		refuse(w, statusOf(err), err)
		return
	}
	var page asked
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxCall)).Decode(&page); err != nil {
		refuse(w, http.StatusBadRequest, fmt.Errorf("call: %v: %w", err, cairn.ErrInvalid))
		return
	}
	method, request, kind, err := page.read(changes)
	if err != nil {
		refuse(w, statusOf(err), err)
		return
	}
	ctx, api := c.connect(r, s.Person)
	ctx, cancel := context.WithTimeout(ctx, changeTime)
	defer cancel()
	result := kind.New().Interface()
	if err := api.Invoke(ctx, method, request, result); err != nil {
		text := status.Convert(err)
		answer(w, http.StatusOK, struct {
			Error problem `json:"error"`
		}{problem{text.Code().String(), text.Message()}})
		return
	}
	text, err := protojson.Marshal(result)
	if err != nil {
		refuse(w, http.StatusInternalServerError, err)
		return
	}
	answer(w, http.StatusOK, struct {
		Answer json.RawMessage `json:"answer"`
	}{text})
}
