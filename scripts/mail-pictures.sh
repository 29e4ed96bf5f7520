#!/usr/bin/env bash
# Creates the pictures in docs/guides/notifier.md from the mails in notifier/golden. Needs chromium and python3.
set -euo pipefail
cd "$(dirname "$0")/.."

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

picture() { # arguments: mail, name of the picture, height in pixels, colour scheme (0 is dark, 1 is light)
  python3 - "notifier/golden/$1.eml" "$folder/mail.html" <<'PY'
import email, email.policy, sys
mail = email.message_from_file(open(sys.argv[1]), policy=email.policy.default)
open(sys.argv[2], "w").write(mail.get_body(("html",)).get_content())
PY
  # The window of chromium cannot be as narrow as a phone, so show the mail in an iframe.
  echo "<style>body { margin: 12px; background: #9aa3ad; text-align: center }
    iframe { width: 375px; height: $(($3 - 28))px; border: 0; border-radius: 12px }</style><iframe src=mail.html></iframe>" \
    > "$folder/phone.html"
  chromium --headless=new --no-sandbox --disable-gpu --hide-scrollbars --window-size="500,$3" \
    --blink-settings="preferredColorScheme=$4" --screenshot="docs/pictures/$2.png" "file://$folder/phone.html" 2>/dev/null
}

mkdir -p docs/pictures
picture under-attack mail-attack 620 1
picture large-storm mail-storm-dark 880 0
