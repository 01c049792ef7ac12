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
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// callTimeout is how long a watched API call waits for a linearizable read before it falls back
	// to a stale read.
	callTimeout = 3 * time.Second
	// maxRows limits the rows of a list that are sent to a browser.
	maxRows = 20_000
)

// watchMethods lists the API methods that a page may watch. All are read-only.
var watchMethods = []string{
	pb.AccessService_ListAccess_FullMethodName,
	pb.AccountService_ListAccounts_FullMethodName,
	pb.AlertService_ListAlerts_FullMethodName,
	pb.BackupService_ListBackupPlans_FullMethodName,
	pb.ClusterService_GetActivity_FullMethodName,
	pb.ClusterService_GetClusterStatus_FullMethodName,
	pb.ClusterService_GetHealth_FullMethodName,
	pb.ClusterService_GetHistory_FullMethodName,
	pb.ClusterService_Why_FullMethodName,
	pb.GroupService_GetGroup_FullMethodName,
	pb.GroupService_ListGroupSnapshots_FullMethodName,
	pb.GroupService_ListGroups_FullMethodName,
	pb.NetworkService_GetShareNetwork_FullMethodName,
	pb.NetworkService_ListShareNetworks_FullMethodName,
	pb.NodeService_CheckNodeStop_FullMethodName,
	pb.NodeService_GetNode_FullMethodName,
	pb.NodeService_ListNodes_FullMethodName,
	pb.PoolService_ListPools_FullMethodName,
	pb.ProjectService_ListProjects_FullMethodName,
	pb.QuotaService_GetQuota_FullMethodName,
	pb.QuotaService_ListQuotas_FullMethodName,
	pb.ReplicaService_ListReplicas_FullMethodName,
	pb.SettingService_GetNodeConfig_FullMethodName,
	pb.SettingService_ListSettings_FullMethodName,
	pb.ShareServerService_ListShareServers_FullMethodName,
	pb.ShareService_GetShare_FullMethodName,
	pb.ShareService_ListShares_FullMethodName,
	pb.SnapshotService_ListSchedules_FullMethodName,
	pb.SnapshotService_ListSnapshots_FullMethodName,
	pb.TaskService_ListTasks_FullMethodName,
	pb.TokenService_ListTokens_FullMethodName,
	pb.TypeService_ListTypes_FullMethodName,
	pb.UserService_ListUsers_FullMethodName,
}

// watch is an API call whose response a page displays. It tracks which parts of the response the
// page already has.
type watch struct {
	index        int
	method       string
	request      proto.Message
	responseType protoreflect.MessageType
	rows         protoreflect.FieldDescriptor // field that holds the rows of a paginated list; nil for other responses
	key          []string                     // names of the fields that identify a row
	fields       []string                     // paths of the row fields that the page displays; empty means all

	// lastDigest is the hash of the last update sent, and suppresses duplicates. For lists, it
	// applies only to error updates.
	lastDigest uint64
	sent       map[string]uint64 // digests of the rows sent, by row ID
	isComplete bool              // whether the browser was told that it has the complete list
}

// update is a message to the browser. It describes what changed in the response of a watched API
// call.
type update struct {
	Watch  int               `json:"watch"`
	Answer json.RawMessage   `json:"answer,omitempty"`
	Rows   []json.RawMessage `json:"rows,omitempty"`
	Gone   []string          `json:"gone,omitempty"`  // IDs of removed rows
	Whole  bool              `json:"whole,omitempty"` // this update completes the browser's copy of the list
	More   bool              `json:"more,omitempty"`  // the list was truncated at maxRows
	Stale  bool              `json:"stale,omitempty"` // the response is a stale read of this node's state
	Error  *errorBody        `json:"error,omitempty"`
}

func newWatch(index int, text string) (*watch, error) {
	var page struct {
		callRequest
		Key    []string `json:"key"`
		Fields []string `json:"fields"`
	}
	if err := json.Unmarshal([]byte(text), &page); err != nil {
		return nil, fmt.Errorf("watch: %v: %w", err, cairn.ErrInvalid)
	}
	method, request, output, err := page.parse(watchMethods)
	if err != nil {
		return nil, err
	}
	w := &watch{index: index, method: method, request: request, responseType: output, fields: page.Fields, sent: make(map[string]uint64)}
	// The response of GetHealth has pages too, but only on request, and it is not a list.
	if fields := output.Descriptor().Fields(); fields.ByName("next_page_token") != nil && fields.ByNumber(1).IsList() {
		w.rows, w.key = fields.ByNumber(1), page.Key
		if len(w.key) == 0 {
			w.key = []string{"id"}
		}
		for _, name := range w.key {
			if w.rows.Message().Fields().ByName(protoreflect.Name(name)) == nil {
				return nil, fmt.Errorf("watch %s: rows have no field %.80q for their key: %w", page.Call, name, cairn.ErrInvalid)
			}
		}
	}
	return w, nil
}

func lookupMessageTypes(method string) (input, output protoreflect.MessageType, err error) {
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

// pollAndSendChanges repeats the call and sends the changes. It returns an error if sending fails
// or the user is no longer authenticated.
func (w *watch) pollAndSendChanges(ctx context.Context, api grpc.ClientConnInterface, send func(update) error) error {
	if w.rows != nil {
		return w.refreshList(ctx, api, send)
	}
	response, stale, err := w.callWithStaleFallback(ctx, api, w.request)
	if err != nil {
		return w.sendErrorToBrowser(ctx, err, send)
	}
	text, err := marshalForPage(response)
	if err != nil {
		return err
	}
	return w.sendIfChanged(update{Answer: text, Stale: stale}, send)
}

// sendIfChanged sends an update unless it equals the previous one.
func (w *watch) sendIfChanged(u update, send func(update) error) error {
	u.Watch = w.index
	text, err := json.Marshal(u)
	if err != nil {
		return err
	}
	if digest := xxhash.Sum64(text); digest != w.lastDigest {
		w.lastDigest = digest
		return send(u)
	}
	return nil
}

// sendErrorToBrowser sends the error of a failed call to the page, which keeps its current data. It
// returns the error instead if the context is done or the user is no longer authenticated.
func (w *watch) sendErrorToBrowser(ctx context.Context, err error, send func(update) error) error {
	text := status.Convert(err)
	if ctx.Err() != nil || text.Code() == codes.Unauthenticated {
		return err
	}
	w.isComplete = false
	return w.sendIfChanged(update{Error: &errorBody{text.Code().String(), cairn.TrimSentinels(text.Message())}}, send)
}

// refreshList sends the new and changed rows page by page, and finally the IDs of removed rows.
func (w *watch) refreshList(ctx context.Context, api grpc.ClientConnInterface, send func(update) error) error {
	request, seen := proto.Clone(w.request), make(map[string]bool)
	for {
		u, next, err := w.fetchPage(ctx, api, request, seen)
		if err != nil {
			return w.sendErrorToBrowser(ctx, err, send)
		}
		if next == "" || len(seen) >= maxRows {
			u.More = next != ""
			return w.sendFinalListUpdate(u, seen, send)
		}
		if len(u.Rows) > 0 {
			if err := send(u); err != nil {
				return err
			}
		}
		setStringField(request, "page_token", next)
	}
}

// fetchPage returns the changed rows of one page of the list, and the token of the next page.
func (w *watch) fetchPage(ctx context.Context, api grpc.ClientConnInterface, request proto.Message, seen map[string]bool) (u update, next string, err error) {
	response, stale, err := w.callWithStaleFallback(ctx, api, request)
	if err != nil {
		return u, "", err
	}
	u = update{Watch: w.index, Stale: stale}
	message := response.ProtoReflect()
	rows := message.Get(w.rows).List()
	for i := range rows.Len() {
		if err := w.addRowIfChanged(rows.Get(i).Message(), seen, &u); err != nil {
			return u, "", err
		}
	}
	return u, message.Get(message.Descriptor().Fields().ByName("next_page_token")).String(), nil
}

// sendFinalListUpdate sends the last batch of changed rows together with the IDs of removed rows,
// unless the browser's list is already up to date.
func (w *watch) sendFinalListUpdate(u update, seen map[string]bool, send func(update) error) error {
	for id := range w.sent {
		if !seen[id] {
			u.Gone = append(u.Gone, id)
			delete(w.sent, id)
		}
	}
	if w.isComplete && len(u.Rows)+len(u.Gone) == 0 {
		return nil
	}
	w.lastDigest, w.isComplete, u.Whole = 0, true, true
	return send(u)
}

// addRowIfChanged adds a row to the update if it differs from the version last sent.
func (w *watch) addRowIfChanged(row protoreflect.Message, seen map[string]bool, u *update) error {
	parts := make([]string, len(w.key))
	for i, name := range w.key {
		parts[i] = row.Get(row.Descriptor().Fields().ByName(protoreflect.Name(name))).String()
	}
	id := strings.Join(parts, " ")
	seen[id] = true
	if len(w.fields) > 0 {
		w.clearUnusedFields(row, "")
	}
	text, err := marshalForPage(row.Interface())
	if err != nil {
		return err
	}
	if digest := xxhash.Sum64(text); w.sent[id] != digest {
		w.sent[id] = digest
		u.Rows = append(u.Rows, text)
	}
	return nil
}

// clearUnusedFields clears the fields of a row that the page does not display, so that their changes
// do not resend the row. prefix is the path of a nested message, such as "usage.".
func (w *watch) clearUnusedFields(message protoreflect.Message, prefix string) {
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		path := prefix + string(field.Name())
		isParent := func(wanted string) bool { return strings.HasPrefix(wanted, path+".") }
		switch {
		case slices.Contains(w.key, path) || slices.Contains(w.fields, path):
		case field.Message() != nil && field.Cardinality() != protoreflect.Repeated && slices.ContainsFunc(w.fields, isParent):
			w.clearUnusedFields(value.Message(), path+".")
		default:
			message.Clear(field)
		}
		return true
	})
}

// callWithStaleFallback makes the API call. If a consistent read is unavailable or times out, it
// retries as a stale read of this node's state.
func (w *watch) callWithStaleFallback(ctx context.Context, api grpc.ClientConnInterface, request proto.Message) (response proto.Message, stale bool, err error) {
	try := func(request proto.Message) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		response = w.responseType.New().Interface()
		return api.Invoke(ctx, w.method, request, response)
	}
	err = try(request)
	read := request.ProtoReflect().Descriptor().Fields().ByName("read")
	if code := status.Code(err); read == nil || code != codes.Unavailable && code != codes.DeadlineExceeded {
		return response, false, err
	}
	staleRequest := proto.Clone(request)
	readOptions := staleRequest.ProtoReflect().Mutable(read).Message()
	readOptions.Set(readOptions.Descriptor().Fields().ByName("stale"), protoreflect.ValueOfBool(true))
	err = try(staleRequest)
	return response, true, err
}

func setStringField(m proto.Message, field protoreflect.Name, text string) {
	m.ProtoReflect().Set(m.ProtoReflect().Descriptor().Fields().ByName(field), protoreflect.ValueOfString(text))
}
