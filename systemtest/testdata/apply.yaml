shares:
  - name: docs
    description: declared
