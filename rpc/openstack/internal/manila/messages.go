package manila

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

func messageRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /messages", Since: 37, Handle: listMessages},
		{Pattern: "GET /messages/{message}", Since: 37, Handle: showMessage},
		{Pattern: "DELETE /messages/{message}", Since: 37, Handle: deleteMessage},
	}
}

type messageView struct {
	ID           string        `json:"id"`
	Project      string        `json:"project_id"`
	ResourceType string        `json:"resource_type"`
	Resource     string        `json:"resource_id"`
	Action       string        `json:"action_id"`
	Detail       string        `json:"detail_id"`
	Level        string        `json:"message_level"`
	Text         string        `json:"user_message"`
	Request      rest.Nullable `json:"request_id"`
	CreatedAt    rest.Time     `json:"created_at"`
	ExpiresAt    rest.Time     `json:"expires_at"`
	Links        []rest.Link   `json:"links"`
}

// messageCodes has Manila's numbers for the failure of a task, and the resource type of its subject
// if the message is not about the share. The defaults are "update" and "unknown error".
var messageCodes = map[cairn.TaskKind]struct{ action, detail, dataLossDetail, subject string }{
	cairn.TaskCreate:         {action: "002"},
	cairn.TaskManage:         {action: "002"},
	cairn.TaskClone:          {action: "002", detail: "017"},
	cairn.TaskSnapshot:       {action: "002", subject: "SHARE_SNAPSHOT"},
	cairn.TaskAddReplica:     {action: "002", subject: "SHARE_REPLICA"},
	cairn.TaskDeny:           {action: "003"},
	cairn.TaskPromote:        {action: "004"},
	cairn.TaskFailover:       {action: "004"},
	cairn.TaskResync:         {action: "005", subject: "SHARE_REPLICA"},
	cairn.TaskRevert:         {action: "006"},
	cairn.TaskDelete:         {action: "007"},
	cairn.TaskUnmanage:       {action: "007"},
	cairn.TaskDeleteSnapshot: {action: "007", subject: "SHARE_SNAPSHOT"},
	cairn.TaskRemoveReplica:  {action: "007", subject: "SHARE_REPLICA"},
	cairn.TaskExtend:         {action: "008", detail: "015"},
	cairn.TaskShrink:         {action: "009", dataLossDetail: "018"},
	cairn.TaskAllow:          {action: "010"},
	cairn.TaskSetAccess:      {action: "010"},
}

// newMessageView converts a message. The numbers are Manila's codes of actions and details.
func newMessageView(r *rest.Request, m resource.Message) messageView {
	v := messageView{
		ID: m.ID, Project: m.Share.GetProject(), ResourceType: "SHARE", Resource: m.Share.GetId(), Action: "005", Detail: "001", Level: "ERROR",
		Text: m.Text(r), Request: rest.Nullable(m.RequestID), CreatedAt: m.CreatedAt, ExpiresAt: m.ExpiresAt, Links: r.Links("messages", m.ID),
	}
	if m.Task != nil {
		v.Text = m.Task.GetKind() + ": " + v.Text
	} else if resource.IsUnplaced(m.Share) {
		v.Action, v.Detail, v.Text = "001", "002", "No storage could be allocated for this share request: "+v.Text
	}
	codes := messageCodes[cairn.TaskKind(m.Task.GetKind())]
	v.Action, v.Detail = cmp.Or(codes.action, v.Action), cmp.Or(codes.detail, v.Detail)
	if m.Fault.GetCode() == string(cairn.FaultDataLoss) {
		v.Detail = cmp.Or(codes.dataLossDetail, v.Detail)
	}
	if codes.subject != "" {
		v.ResourceType, v.Resource = codes.subject, m.Task.GetSubject()
	}
	return v
}

func listMessages(r *rest.Request) (rest.Response, error) {
	since, err := messageTimeFilter(r, "created_since")
	if err != nil {
		return rest.Response{}, err
	}
	before, err := messageTimeFilter(r, "created_before")
	if err != nil {
		return rest.Response{}, err
	}
	messages, err := resource.ListMessages(r, cairn.FormatFiles, resource.VisibleProjects(r))
	if err != nil {
		return rest.Response{}, err
	}
	var views []messageView
	for _, m := range messages {
		if m.CreatedAt >= since && (before == "" || m.CreatedAt <= before) {
			views = append(views, newMessageView(r, m))
		}
	}
	filters := []string{"request_id", "resource_type", "resource_id", "action_id", "detail_id", "message_level"}
	return rest.Respond(r, rest.List{Name: "messages", Filters: filters, Sorts: append([]string{"id", "project_id", "created_at", "expires_at"}, filters...)}, views)
}

// messageTimeFilter parses an ISO 8601 time of the query. It returns "" if there is none.
func messageTimeFilter(r *rest.Request, name string) (rest.Time, error) {
	if r.Version < 52 || !r.Query.Has(name) {
		return "", nil
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if t, err := time.Parse(layout, strings.Replace(r.Query.Get(name), " ", "T", 1)); err == nil {
			return rest.NewTime(t), nil
		}
	}
	return "", rest.BadRequest("%s %.40q: want a time such as 2024-01-31T12:00:00", name, r.Query.Get(name))
}

func showMessage(r *rest.Request) (rest.Response, error) {
	m, err := resource.GetMessage(r, cairn.FormatFiles, r.Param("message"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("message", newMessageView(r, m))
}

func deleteMessage(r *rest.Request) (rest.Response, error) {
	return rest.Empty(http.StatusNoContent, resource.DeleteMessage(r, cairn.FormatFiles, r.Param("message")))
}
