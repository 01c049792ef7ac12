package resource

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// purgeMessageRetention is long, because an owner may look only when a restore fails.
	purgeMessageRetention = 30 * 24 * time.Hour
	// hiddenMessages holds the deleted messages that outlive the annotations of a share or volume.
	hiddenMessages Documents[hiddenMessage] = "manila.hidden-message"
)

type hiddenMessage struct {
	Message   string
	ExpiresAt rest.Time
}

// purgeMessages returns a message for each share that left the recycle bin before its time.
func purgeMessages(r *rest.Request, project string) (messages []Message, _ error) {
	request := &pb.ListEventsRequest{Project: project, Since: time.Now().Add(-purgeMessageRetention).Format(time.RFC3339)}
	for {
		page, err := r.Events.ListEvents(r.Context(), request)
		if err != nil {
			return nil, err
		}
		for _, e := range page.GetEvents() {
			request.After = e.GetSeq()
			name, isShare := strings.CutPrefix(e.GetResource(), string(cairn.KindShare)+"/")
			if !isShare || e.GetKind() != "share.evicted" {
				continue
			}
			at, err := time.Parse(time.RFC3339Nano, e.GetAt())
			if err != nil {
				return nil, fmt.Errorf("event %d: %w", e.GetSeq(), err)
			}
			text := strings.Replace(e.GetMessage(), " "+name+" ", " "+e.GetId()+" ", 1)
			m := newMessage(&pb.Share{Id: e.GetId(), Project: e.GetProject()}, nil, &pb.Fault{Code: string(faultNotice), Message: text, At: e.GetAt()})
			m.isPurge, m.ExpiresAt = true, rest.NewTime(at.Add(purgeMessageRetention))
			messages = append(messages, m)
		}
		if len(page.GetEvents()) == 0 || request.GetAfter() == page.GetNewest() {
			return messages, nil
		}
	}
}

// goneShareMessages returns a message for each failed task whose share is not among the given ones.
func goneShareMessages(format cairn.Format, shares []*pb.Share, tasks []*pb.Task) (messages []Message) {
	exists := map[string]bool{}
	for _, s := range shares {
		exists[s.GetId()] = true
	}
	for _, task := range tasks {
		// A user who deletes a share expects its tasks to end.
		isFailure := task.GetState() == string(cairn.TaskFailed) && !strings.HasSuffix(task.GetFault().GetMessage(), "was deleted meanwhile")
		if isFailure && !exists[task.GetShare()] && task.GetFormat() == string(format) {
			messages = append(messages, newMessage(&pb.Share{Id: task.GetShare(), Project: task.GetProject()}, task, task.GetFault()))
		}
	}
	return messages
}

func dropHiddenMessages(r *rest.Request, project string, messages []Message) ([]Message, error) {
	if len(messages) == 0 {
		return nil, nil
	}
	hidden, err := hiddenMessages.List(r, project)
	return slices.DeleteFunc(messages, func(m Message) bool {
		return slices.ContainsFunc(hidden, func(d Document[hiddenMessage]) bool {
			return d.Value.Message == m.ID && d.GetProject() == m.Share.GetProject()
		})
	}), err
}

// hideLastingMessage hides a message that outlives its share, and deletes the expired records.
func hideLastingMessage(r *rest.Request, m Message) error {
	hidden, err := hiddenMessages.List(r, m.Share.GetProject())
	if err != nil {
		return err
	}
	for _, d := range hidden {
		if d.Value.ExpiresAt < rest.NewTime(time.Now()) {
			if err := hiddenMessages.Delete(r, d.GetId()); err != nil {
				return err
			}
		}
	}
	_, err = hiddenMessages.Put(r, &pb.Document{Project: m.Share.GetProject()}, hiddenMessage{m.ID, max(m.ExpiresAt, rest.NewTime(time.Now().Add(messageRetention)))})
	return err
}
