package cinder

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

func messageRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /messages", Since: 3, Handle: listMessages},
		{Pattern: "GET /messages/{message}", Since: 3, Handle: showMessage},
		{Pattern: "DELETE /messages/{message}", Since: 3, Handle: deleteMessage},
	}
}

type messageView struct {
	ID           string      `json:"id"`
	EventID      string      `json:"event_id"`
	Text         string      `json:"user_message"`
	Level        string      `json:"message_level"`
	ResourceType string      `json:"resource_type"`
	ResourceID   string      `json:"resource_uuid"`
	RequestID    string      `json:"request_id"`
	CreatedAt    rest.Time   `json:"created_at"`
	ExpiresAt    rest.Time   `json:"guaranteed_until" key:"expires_at"`
	Links        []rest.Link `json:"links"`
}

// messageCodes has Cinder's number for the action of a task, and the resource type of its subject
// if the message is not about the volume. Any other kind has the action 000.
var messageCodes = map[cairn.TaskKind]struct{ action, subject string }{
	cairn.TaskAllow:          {action: "002"},
	cairn.TaskExport:         {action: "003"},
	cairn.TaskImport:         {action: "005"},
	cairn.TaskUnmanage:       {action: "006"},
	cairn.TaskExtend:         {action: "007"},
	cairn.TaskSnapshot:       {action: "009", subject: "VOLUME_SNAPSHOT"},
	cairn.TaskDeleteSnapshot: {action: "010", subject: "VOLUME_SNAPSHOT"},
}

func newMessageView(r *rest.Request, m resource.Message) messageView {
	view := messageView{
		ID: m.ID, Text: m.Text(r), Level: "ERROR", ResourceType: "VOLUME", ResourceID: m.Share.GetId(), RequestID: m.RequestID,
		CreatedAt: m.CreatedAt, ExpiresAt: m.ExpiresAt, Links: r.Links("messages", m.ID),
	}
	codes := messageCodes[cairn.TaskKind(m.Task.GetKind())]
	if codes.subject != "" {
		view.ResourceType, view.ResourceID = codes.subject, cmp.Or(m.Task.GetSubject(), view.ResourceID)
	}
	// An event ID has Cinder's numbers for an action and a cause. The cause 001 is "unknown".
	action, cause := codes.action, "001"
	if resource.IsUnplaced(m.Share) {
		action, cause = "001", "003"
	}
	view.EventID = "VOLUME_" + view.ResourceType + "_" + cmp.Or(action, "000") + "_" + cause
	return view
}

func listMessages(r *rest.Request) (rest.Response, error) {
	project, err := r.ListProject()
	if err != nil {
		return rest.Response{}, err
	}
	messages, err := resource.ListMessages(r, cairn.FormatBlock, project)
	if err != nil {
		return rest.Response{}, err
	}
	// Horizon sends the type in lower case, because Cinder's database ignores case.
	for i, value := range r.Query["resource_type"] {
		r.Query["resource_type"][i] = strings.ToUpper(value)
	}
	views := make([]messageView, len(messages))
	for i, m := range messages {
		views[i] = newMessageView(r, m)
	}
	return rest.Respond(r, rest.List{
		Name: "messages", HasStrictLimit: true, Filters: []string{"resource_uuid", "resource_type", "event_id", "request_id", "message_level", "event_id~", "resource_type~"},
		Sorts: []string{"id", "resource_uuid", "resource_type", "event_id", "request_id", "message_level", "created_at", "expires_at"},
	}, views)
}

func showMessage(r *rest.Request) (rest.Response, error) {
	m, err := resource.GetMessage(r, cairn.FormatBlock, r.Param("message"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("message", newMessageView(r, m))
}

func deleteMessage(r *rest.Request) (rest.Response, error) {
	return rest.Empty(http.StatusNoContent, resource.DeleteMessage(r, cairn.FormatBlock, r.Param("message")))
}
