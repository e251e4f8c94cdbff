"""Tell your phone when an agent waits for you.

service.py    gathers what is new, and sends it
message.py    the words of a message
tasks.py      finds the tasks that ask back, and the long ones that end
"""
