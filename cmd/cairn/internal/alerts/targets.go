package alerts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/webhook"
)

// attemptTimeout limits one attempt. It allows for mail servers that delay their greeting.
const attemptTimeout = 20 * time.Second

// sendFunc makes one attempt to deliver a message. With a nil message it only contacts the target.
type sendFunc func(context.Context, *Message) error

func (s *Service) newSendFunc(row *cairn.Alert) sendFunc {
	return func(ctx context.Context, m *Message) error {
		secrets, err := s.Key.OpenAlert(row)
		switch {
		case err != nil:
			return err
		case row.Kind == cairn.AlertMail:
			return mailer{route: row.Mail, password: secrets.Password}.send(ctx, m)
		case row.Kind == cairn.AlertHeartbeat:
			return sendHeartbeat(ctx, secrets.URL)
		}
		return Webhook{secrets.URL, secrets.SigningSecret}.send(ctx, m)
	}
}

// attempt calls send with a deadline.
func (send sendFunc) attempt(ctx context.Context, m *Message) error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	switch err := send(ctx, m); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return errors.New("the target did not respond in time")
	default:
		return errors.New(toLine(err.Error(), maxText)) // The target has chosen a part of the text.
	}
}

// Webhook is a URL with its signing secret.
type Webhook struct{ URL, Secret string }

func (w Webhook) send(ctx context.Context, m *Message) error {
	data, err := json.Marshal(m)
	if err != nil {
		return err
	}
	err = webhook.Post(ctx, w.URL, w.Secret, m.ID, m.Kind, m.At, data)
	if errors.Is(err, webhook.ErrGone) {
		return errors.New("the receiver responded 410 Gone")
	}
	return err
}

func sendHeartbeat(ctx context.Context, address string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return errors.New("the URL is invalid")
	}
	// A redirect may lead to a login page, whose status would pass for success.
	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := client.Do(request)
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		return wrapped.Err // The URL is secret.
	} else if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the monitor responded %s", response.Status)
	}
	return nil
}
