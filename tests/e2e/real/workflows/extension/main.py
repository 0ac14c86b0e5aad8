import fast

print(fast.answer)
