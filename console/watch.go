package console

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// callTime is how long a page waits for an up-to-date answer before it takes an old one.
	callTime = 3 * time.Second
	// maxRows is how many rows of a list a browser gets.
	maxRows = 20_000
)

// reads are the calls that a page may ask for. None of them changes anything.
var reads = []string{
	pb.AccessService_ListAccess_FullMethodName,
	pb.ClusterService_GetClusterStatus_FullMethodName,
	pb.ClusterService_GetHealth_FullMethodName,
	pb.ClusterService_GetHistory_FullMethodName,
	pb.ClusterService_Why_FullMethodName,
	pb.GroupService_ListGroups_FullMethodName,
	pb.NodeService_CheckNodeStop_FullMethodName,
	pb.NodeService_GetNode_FullMethodName,
	pb.NodeService_ListNodes_FullMethodName,
	pb.PoolService_ListPools_FullMethodName,
	pb.ReplicaService_ListReplicas_FullMethodName,
	pb.ShareService_GetShare_FullMethodName,
	pb.ShareService_ListShares_FullMethodName,
	pb.SnapshotService_ListSnapshots_FullMethodName,
	pb.TaskService_ListTasks_FullMethodName,
}

// watch is a call whose answer a page shows, and what the page has of that answer.
type watch struct {
	index   int
	method  string
	request proto.Message
	answer  protoreflect.MessageType
	rows    protoreflect.FieldDescriptor // of a list that comes by pages; nil of any other answer
	fields  []protoreflect.Name          // of a row that the page shows; empty: all

	last  uint64            // digest of the update that was sent last; of a list only errors count
	sent  map[string]uint64 // digests of the rows by ID
	whole bool              // the page knows that it has them all
}

// update is what has changed in an answer.
type update struct {
	Watch  int               `json:"watch"`
	Answer json.RawMessage   `json:"answer,omitempty"`
	Rows   []json.RawMessage `json:"rows,omitempty"`
	Gone   []string          `json:"gone,omitempty"`  // IDs of rows
	Whole  bool              `json:"whole,omitempty"` // the page has all rows now
	More   bool              `json:"more,omitempty"`  // that there is room for
	Stale  bool              `json:"stale,omitempty"` // this node alone has answered, from what it last knew
	Error  *problem          `json:"error,omitempty"`
}

func newWatch(index int, text string) (*watch, error) {
	var page struct {
		asked
		Fields []protoreflect.Name `json:"fields"`
	}
	if err := json.Unmarshal([]byte(text), &page); err != nil {
		return nil, fmt.Errorf("watch: %v: %w", err, cairn.ErrInvalid)
	}
	method, request, output, err := page.read(reads)
	if err != nil {
		return nil, err
	}
	w := &watch{index: index, method: method, request: request, answer: output, fields: page.Fields, sent: make(map[string]uint64)}
	if fields := output.Descriptor().Fields(); fields.ByName("next_page_token") != nil {
		w.rows = fields.ByNumber(1)
	}
	return w, nil
}

func typesOf(method string) (input, output protoreflect.MessageType, err error) {
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(method[1:], "/", ".")))
	if err != nil {
		return nil, nil, fmt.Errorf("method %s: %w", method, err)
	}
	described, ok := found.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, nil, fmt.Errorf("method %s: is a %T", method, found)
	}
	if input, err = protoregistry.GlobalTypes.FindMessageByName(described.Input().FullName()); err != nil {
		return nil, nil, err
	}
	output, err = protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	return input, output, err
}

// look calls, and sends what has changed. The error is that of sending, or that the user may not call any more.
func (w *watch) look(ctx context.Context, api grpc.ClientConnInterface, send func(update) error) error {
	if w.rows != nil {
		return w.list(ctx, api, send)
	}
	answer, stale, err := w.call(ctx, api, w.request)
	if err != nil {
		return w.fail(ctx, err, send)
	}
	text, err := protojson.Marshal(answer)
	if err != nil {
		return err
	}
	return w.changed(update{Answer: text, Stale: stale}, send)
}

// changed sends an update unless it is the last one again.
func (w *watch) changed(u update, send func(update) error) error {
	u.Watch = w.index
	text, err := json.Marshal(u)
	if err != nil {
		return err
	}
	if digest := xxhash.Sum64(text); digest != w.last {
		w.last = digest
		return send(u)
	}
	return nil
}

// fail tells the page why there is no answer. What it shows stays.
func (w *watch) fail(ctx context.Context, err error, send func(update) error) error {
	text := status.Convert(err)
	if ctx.Err() != nil || text.Code() == codes.Unauthenticated {
		return err
	}
	w.whole = false
	return w.changed(update{Error: &problem{text.Code().String(), text.Message()}}, send)
}

// list sends the rows that are new or have changed, page by page, and at the end which ones are gone.
func (w *watch) list(ctx context.Context, api grpc.ClientConnInterface, send func(update) error) error {
	request, seen := proto.Clone(w.request), make(map[string]bool)
	for {
		u, next, err := w.page(ctx, api, request, seen)
		if err != nil {
			return w.fail(ctx, err, send)
		}
		if next == "" || len(seen) >= maxRows {
			u.More = next != ""
			return w.finish(u, seen, send)
		}
		if len(u.Rows) > 0 {
			if err := send(u); err != nil {
				return err
			}
		}
		setText(request, "page_token", next)
	}
}

// page has the changed rows of one page, and the token of the next one.
func (w *watch) page(ctx context.Context, api grpc.ClientConnInterface, request proto.Message, seen map[string]bool) (u update, next string, err error) {
	answer, stale, err := w.call(ctx, api, request)
	if err != nil {
		return u, "", err
	}
	u = update{Watch: w.index, Stale: stale}
	message := answer.ProtoReflect()
	rows := message.Get(w.rows).List()
	for i := range rows.Len() {
		if err := w.row(rows.Get(i).Message(), seen, &u); err != nil {
			return u, "", err
		}
	}
	return u, message.Get(message.Descriptor().Fields().ByName("next_page_token")).String(), nil
}

// finish sends the last page, unless nothing has changed in the whole list.
func (w *watch) finish(u update, seen map[string]bool, send func(update) error) error {
	for id := range w.sent {
		if !seen[id] {
			u.Gone = append(u.Gone, id)
			delete(w.sent, id)
		}
	}
	if w.whole && len(u.Rows)+len(u.Gone) == 0 {
		return nil
	}
	w.last, w.whole, u.Whole = 0, true, true
	return send(u)
}

// row adds a row to the update if the page does not have it like that.
func (w *watch) row(row protoreflect.Message, seen map[string]bool, u *update) error {
	id := row.Get(row.Descriptor().Fields().ByName("id")).String()
	seen[id] = true
	if len(w.fields) > 0 {
		row.Range(func(field protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
			if !slices.Contains(w.fields, field.Name()) && field.Name() != "id" {
				row.Clear(field)
			}
			return true
		})
	}
	text, err := protojson.Marshal(row.Interface())
	if err != nil {
		return err
	}
	if digest := xxhash.Sum64(text); w.sent[id] != digest {
		w.sent[id] = digest
		u.Rows = append(u.Rows, text)
	}
	return nil
}

// call makes the call. If the cluster cannot decide on an up-to-date answer, the node gives the one that it has.
func (w *watch) call(ctx context.Context, api grpc.ClientConnInterface, request proto.Message) (answer proto.Message, stale bool, err error) {
	try := func(request proto.Message) error {
		ctx, cancel := context.WithTimeout(ctx, callTime)
		defer cancel()
		answer = w.answer.New().Interface()
		return api.Invoke(ctx, w.method, request, answer)
	}
	err = try(request)
	read := request.ProtoReflect().Descriptor().Fields().ByName("read")
	if code := status.Code(err); read == nil || code != codes.Unavailable && code != codes.DeadlineExceeded {
		return answer, false, err
	}
	old := proto.Clone(request)
	how := old.ProtoReflect().Mutable(read).Message()
	how.Set(how.Descriptor().Fields().ByName("stale"), protoreflect.ValueOfBool(true))
	err = try(old)
	return answer, true, err
}

func setText(m proto.Message, field protoreflect.Name, text string) {
	m.ProtoReflect().Set(m.ProtoReflect().Descriptor().Fields().ByName(field), protoreflect.ValueOfString(text))
}
